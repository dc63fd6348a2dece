//! Asks the operator before a command replaces or deletes data.

use std::io::{self, IsTerminal as _, Write};

/// Returns where a person would see a question. A script that captures all output may have inherited a
/// terminal as its input, and must not wait there.
pub(in crate::cli) fn terminal() -> Option<Box<dyn Write>> {
    match (io::stdin().is_terminal(), io::stderr().is_terminal(), io::stdout().is_terminal()) {
        (true, true, _) => Some(Box::new(io::stderr())),
        (true, _, true) => Some(Box::new(io::stdout())),
        _ => None,
    }
}

/// Returns whether the answer to a question is yes.
pub(in crate::cli) fn confirms(terminal: &mut dyn Write, question: &str) -> bool {
    let asked = terminal.write_all(format!("{question} [y/N] ").as_bytes()).and_then(|()| terminal.flush());
    let answer = asked.ok().and_then(|()| io::stdin().lines().next()?.ok());
    answer.is_some_and(|answer| matches!(&*answer.trim().to_lowercase(), "y" | "yes"))
}
