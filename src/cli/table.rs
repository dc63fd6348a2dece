//! Prints tables. Cells are foreign text: they are escaped, and then measured in columns of a terminal.
//!
//! A terminal gets numbers aligned to the right, and colour unless `NO_COLOR` is set. A pipe gets neither.

use std::{
    borrow::Cow,
    io::{self, IsTerminal as _},
};

use anstream::{AutoStream, ColorChoice};
use anstyle::{AnsiColor, Style};
use quoring_api::text::printable;
use unicode_width::UnicodeWidthStr as _;

use super::exit::{Failure, write_out};

/// The columns that are coloured by their words. Stored values never are.
const STATE_COLUMNS: [&str; 3] = ["HEALTH", "STATE", "ROLE"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Pipe,
    Monochrome,
    Colour,
}

/// Writes a table to stdout.
pub(super) fn print(head: &[&str], rows: &[Vec<String>]) -> Result<(), Failure> {
    let output = match AutoStream::choice(&io::stdout()) {
        _ if !io::stdout().is_terminal() => Output::Pipe,
        ColorChoice::Never => Output::Monochrome,
        _ => Output::Colour,
    };
    write_out(render(head, rows, output).as_bytes())
}

/// Formats a table as a pipe gets it, for use within a text.
pub(super) fn plain(head: &[&str], rows: &[Vec<String>]) -> String {
    render(head, rows, Output::Pipe)
}

/// Escapes a text, and shortens it to `width` columns and as many characters.
pub(super) fn clip(text: &str, width: usize) -> String {
    let mut shown = printable::line(&text.chars().take(width + 1).collect::<String>()).into_owned();
    if shown.width() > width || shown.chars().count() > width {
        while shown.pop().is_some() && shown.width() >= width {}
        shown.push('…');
    }
    shown
}

fn render(head: &[&str], rows: &[Vec<String>], output: Output) -> String {
    let mut lines = vec![String::new(); rows.len() + 1];
    for (column, title) in head.iter().enumerate() {
        let below = rows.iter().map(|row| row.get(column).map_or("", String::as_str));
        let is_number = |cell: &str| cell.bytes().all(|byte| byte.is_ascii_digit() || b".-".contains(&byte));
        let is_right = output != Output::Pipe
            && below.clone().all(is_number)
            && below.clone().any(|cell| cell.contains(char::is_numeric));
        let cells: Vec<Cow<'_, str>> = [*title].into_iter().chain(below).map(printable::line).collect();
        let width = cells.iter().map(|cell| cell.width()).max().unwrap_or_default();
        for (number, (line, cell)) in lines.iter_mut().zip(&cells).enumerate() {
            let style = match (number, column) {
                _ if output != Output::Colour || cell.is_empty() => Style::new(),
                (0, _) => Style::new().bold(),
                (_, 0) => AnsiColor::Cyan.on_default(),
                _ if STATE_COLUMNS.contains(title) => state_style(cell),
                _ => Style::new(),
            };
            let padding = " ".repeat(width - cell.width());
            let (before, after) = if is_right { (&*padding, "") } else { ("", &*padding) };
            *line += &format!("{before}{style}{cell}{style:#}{after}  ");
        }
    }
    lines.iter().flat_map(|line| [line.trim_end(), "\n"]).collect()
}

fn state_style(state: &str) -> Style {
    match state {
        "member" => Style::new(),
        "ready" | "active" | "leader" | "done" | "open" => AnsiColor::Green.on_default(),
        "stopped" | "unreachable" | "inactive" | "does not respond" | "failed" => {
            AnsiColor::Red.on_default().bold()
        }
        _ => AnsiColor::Yellow.on_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows<const N: usize>(rows: &[[&str; N]]) -> Vec<Vec<String>> {
        rows.iter().map(|row| row.map(str::to_owned).to_vec()).collect()
    }

    #[test]
    fn wide_combining_and_escaped_characters_line_up() {
        let rows = rows(&[["東京", "1"], ["e\u{301}", "22"], ["\x1b\n", ""]]);
        assert_eq!(plain(&["A", "B"], &rows), "A         B\n東京      1\ne\u{301}         22\n\\u001b\\n\n");
    }

    #[test]
    fn colour_moves_nothing_and_values_cannot_choose_it() {
        let (head, rows) = (["ID", "STATE", "VALUE"], rows(&[["1", "active", "failed"]]));
        let (coloured, bare) =
            (render(&head, &rows, Output::Colour), render(&head, &rows, Output::Monochrome));
        assert_eq!(bare, "ID  STATE   VALUE\n 1  active  failed\n");
        assert_eq!(anstream::adapter::strip_str(&coloured).to_string(), bare);
        assert!(coloured.ends_with("\x1b[32mactive\x1b[0m  failed\n"), "{coloured:?}");
    }

    #[test]
    fn long_texts_are_clipped() {
        for (text, shown) in [("abcd", "abcd"), ("abcde", "abc…"), ("東京都", "東…"), ("a\n\n", "a\\n…")]
        {
            assert_eq!(clip(text, 4), shown);
        }
        assert_eq!(clip(&"\u{301}".repeat(1_000), 4).chars().count(), 5);
    }
}
