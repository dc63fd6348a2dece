//! Gives the command that imports an archive which another program has to unpack.

use std::path::Path;

use clap::ValueEnum as _;

use crate::{
    cli::hints,
    runtime::shell::quote,
    tools::import_export::{Error, Leased, Options, Packed, Reader},
};

/// Returns the message for such an archive, with `options` in its command. Stdin has no name to put there.
pub(super) fn advice(error: &Error, file: &Path, options: &str) -> Option<String> {
    let Error::Io(error) = error else { return None };
    let Packed { kind, command, .. } =
        error.get_ref()?.downcast_ref::<Packed>().filter(|_| file.is_file())?;
    // The name must not look like an option.
    let file = if file.to_string_lossy().starts_with('-') { &Path::new(".").join(file) } else { file };
    let import = hints::complete(&format!("`quoring import -{options}`"));
    Some(format!("this is {kind}; run `{command} {} | {}", quote(&file.to_string_lossy()), &import[1..]))
}

/// Returns the options of an import as a shell takes them, each after a space.
pub(super) fn options(reader: &Reader, checkpoint: Option<&Path>, is_dry_run: bool) -> String {
    let Reader { format, delimiter, leased, options: Options { table, row_columns, ttl_column } } =
        reader.clone();
    let leased = leased.map(|leased| match leased {
        Leased::Skip => "skip".into(),
        Leased::Keep => "keep".into(),
        Leased::Ttl(ttl_ms) => format!("{ttl_ms}ms"),
    });
    let single = [
        ("format", format.and_then(|format| Some(format.to_possible_value()?.get_name().to_owned()))),
        ("table", table),
        ("ttl-column", ttl_column),
        (
            "delimiter",
            delimiter.map(|byte| if byte == b'\t' { "tab".into() } else { char::from(byte).to_string() }),
        ),
        ("leased", leased),
        ("checkpoint", checkpoint.map(|path| path.to_string_lossy().into_owned())),
    ];
    let given = single.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let all = given.chain(row_columns.into_iter().map(|column| ("row-column", column)));
    let words = all.map(|(name, value)| {
        format!(" --{name}{}{}", if value.starts_with('-') { '=' } else { ' ' }, quote(&value))
    });
    words.chain(is_dry_run.then(|| " --dry-run".into())).collect()
}
