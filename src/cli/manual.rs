//! `quoring completions` and `quoring man`, both made from the definition of the command line.

use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use clap::{Args, Command};
use clap_complete::Shell;
use clap_mangen::roff::{Roff, roman};

use super::exit::{Failure, print_line, write_out};

/// Print a shell completion script
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    source <(quoring completions bash)    # in ~/.bashrc\n  \
    source <(quoring completions zsh)     # in ~/.zshrc, after compinit\n  \
    quoring completions fish > ~/.config/fish/completions/quoring.fish")]
pub(super) struct Completions {
    /// The shell
    shell: Shell,
}

impl Completions {
    pub(super) fn run(self, mut definition: Command) -> Result<(), Failure> {
        // The generator would panic at a closed pipe.
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut definition, "quoring", &mut script);
        write_out(&script)
    }
}

/// Write a man page for each command
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  quoring man /usr/local/share/man/man1 && man quoring-import\n  \
    quoring man | man -l -")]
pub(super) struct Man {
    /// The directory for the pages [default: only quoring.1, to stdout]
    dir: Option<PathBuf>,
}

impl Man {
    pub(super) fn run(self, definition: Command) -> Result<(), Failure> {
        let mut definition = definition.disable_help_subcommand(true);
        definition.build();
        let Some(dir) = self.dir else {
            return write_out(&page(&definition).expect("writing to memory does not fail"));
        };
        let pages = fs::create_dir_all(&dir)
            .and_then(|()| write_pages(&definition, &dir))
            .map_err(|error| Failure::Failed(format!("cannot write to {}: {error}", dir.display())))?;
        print_line(&format!("wrote {pages} pages to {}", dir.display()))
    }
}

/// Writes the pages of a command and its subcommands, and returns their number.
fn write_pages(command: &Command, dir: &Path) -> io::Result<usize> {
    let name = command.get_display_name().unwrap_or(command.get_name());
    fs::write(dir.join(format!("{name}.1")), page(command)?)?;
    let mut shown = command.get_subcommands().filter(|command| !command.is_hide_set());
    shown.try_fold(1, |pages, command| Ok(pages + write_pages(command, dir)?))
}

fn page(command: &Command) -> io::Result<Vec<u8>> {
    let mut page = Vec::new();
    let man = clap_mangen::Man::new(command.clone().after_help(None::<&str>));
    man.source(concat!("quoring ", env!("CARGO_PKG_VERSION"))).render(&mut page)?;
    // clap_mangen would put all of this under "EXTRA", and justify the examples.
    let (mut roff, mut section) = (Roff::new(), "");
    for paragraph in
        command.get_after_help().map(ToString::to_string).unwrap_or_default().split_terminator("\n\n")
    {
        let (title, mode, text) = match paragraph.split_once(":\n") {
            Some(("Example" | "Examples", lines)) => ("EXAMPLES", "nf", lines),
            _ => ("NOTES", "fi", paragraph),
        };
        if title == section {
            roff.control("PP", [])
        } else {
            roff.control("SH", [title])
        };
        roff.control(mode, []).text([roman(text)]);
        section = title;
    }
    page.write_all(roff.render().as_bytes())?;
    Ok(page)
}
