//! The shell at a terminal: lines can be edited, `^C` ends a command and not the shell, and commands that
//! move data or change the members show their plan and ask.

use std::{borrow::Cow, future::Future, rc::Rc};

use futures_util::FutureExt as _;
use quoring_client::Client;
use rustyline::{
    CompletionType, Config, Context, Editor, Helper,
    completion::{Completer, Pair},
    error::ReadlineError,
    highlight::Highlighter,
    hint::Hinter,
    history::DefaultHistory,
    validate::Validator,
};
use serde_json::{Value, json};
use tokio::{
    runtime::Runtime,
    signal::unix::{Signal, SignalKind, signal},
};

use super::{
    complete::complete,
    execute::{Next, connected_worker, execute},
    parse::{Command, parse},
};
use crate::cli::{
    coordinators::CoordinatorsCommand,
    exit::{Failure, print_line},
    operations::review,
};

const PROMPT: &str = "quoring> ";

/// Answers the tab key.
struct Tab {
    client: Client,
    runtime: Rc<Runtime>,
}

impl Completer for Tab {
    type Candidate = Pair;

    fn complete(&self, line: &str, at: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        Ok(self.runtime.block_on(complete(&self.client, &line[..at])))
    }
}

impl Hinter for Tab {
    type Hint = String;
}

impl Highlighter for Tab {}
impl Validator for Tab {}
impl Helper for Tab {}

type Keyboard = Editor<Tab, DefaultHistory>;

/// Runs line after line until `EXIT` or `^D`.
pub(super) fn run(client: &Client, runtime: &Rc<Runtime>) -> Result<(), Failure> {
    let mut waiter = Waiter::new(runtime)?;
    waiter.wait(async { Ok(client.healthy().await?) })?;
    let config = Config::builder().completion_type(CompletionType::List).build();
    let mut keyboard = Keyboard::with_config(config).map_err(broken)?;
    keyboard.set_helper(Some(Tab { client: client.clone(), runtime: runtime.clone() }));
    print_line(&format!("Connected to {}. HELP lists the commands. Tab completes.", client.server()))?;
    loop {
        waiter.forget_interrupts();
        let text = match keyboard.readline(PROMPT) {
            Ok(text) => text,
            // ^C discards the line, ^D exits.
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(error) => return Err(broken(error)),
        };
        // A line that cannot be added to the history is run all the same.
        let _ = keyboard.add_history_entry(&text);
        // Pasted text may have several lines.
        for line in text.lines() {
            match run_line(client, &mut waiter, &mut keyboard, line) {
                Ok(Next::Line) => {}
                Ok(Next::Exit) => return Ok(()),
                Err(failure) => print_line(&failure.to_string())?,
            }
        }
    }
}

fn broken(error: ReadlineError) -> Failure {
    Failure::Failed(format!("cannot read the terminal: {error}"))
}

fn run_line(
    client: &Client,
    waiter: &mut Waiter<'_>,
    keyboard: &mut Keyboard,
    text: &str,
) -> Result<Next, Failure> {
    let mut command = parse(text).map_err(Failure::Usage)?;
    if let Command::Leave(id @ None) = &mut command {
        *id = Some(waiter.wait(connected_worker(client))?);
    }
    if let Some((operations, question)) = needs_consent(&command) {
        let mut plan = || review::accepted(waiter.wait(async { Ok(client.plan(&operations).await?) })?);
        let mut shown = plan()?;
        loop {
            review::print(&shown)?;
            if !is_yes(keyboard.readline(&format!("{question} [y/N] ")))? {
                print_line("cancelled; nothing was done")?;
                return Ok(Next::Line);
            }
            let now = plan()?;
            if review::holds(&shown, &now) {
                break;
            }
            print_line(review::OUTDATED)?;
            shown = now;
        }
    }
    let hint = hint(&command);
    let next = waiter.wait(execute(client, command))?;
    hint.map_or(Ok(()), |hint| print_line(&hint))?;
    Ok(next)
}

/// Waits for commands, each until it completes or `^C` is pressed.
struct Waiter<'r> {
    runtime: &'r Runtime,
    /// It listens all the time: `^C` may be pressed before a command has begun.
    interrupts: Signal,
}

impl<'r> Waiter<'r> {
    fn new(runtime: &'r Runtime) -> Result<Self, Failure> {
        let _entered = runtime.enter();
        let interrupts = signal(SignalKind::interrupt())
            .map_err(|error| Failure::Failed(format!("cannot listen for signals: {error}")))?;
        Ok(Self { runtime, interrupts })
    }

    /// Forgets every `^C` that came too late for its command.
    fn forget_interrupts(&mut self) {
        self.runtime.block_on(async {
            // Signals arrive only while the runtime runs.
            tokio::task::yield_now().await;
            while self.interrupts.recv().now_or_never().is_some() {}
        });
    }

    fn wait<T>(&mut self, command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        self.runtime.block_on(async {
            tokio::select! {
                done = command => done,
                _ = self.interrupts.recv() => Err(Failure::Failed(
                    "no longer waiting; the cluster may still complete the request".to_owned()
                )),
            }
        })
    }
}

/// Returns the operations to plan before a command, as `POST /plan` takes them, and the question to ask.
fn needs_consent(command: &Command<'_>) -> Option<(Value, String)> {
    Some(match command {
        Command::Leave(Some(id)) => {
            (json!({ "drain": [id] }), format!("Move all data off {id} and remove it permanently?"))
        }
        Command::Split(shard, at) => {
            (json!({ "split": [{ "shard": shard, "at": at }] }), format!("Split shard {shard}?"))
        }
        Command::Coordinators(CoordinatorsCommand::Add { addr }) => {
            (json!({ "add_coordinators": [addr.as_str()] }), format!("Add coordinator {addr} to the group?"))
        }
        Command::Coordinators(CoordinatorsCommand::Remove { which }) => (
            json!({ "remove_coordinators": [which] }),
            format!("Remove coordinator {which} from the group permanently?"),
        ),
        _ => return None,
    })
}

fn is_yes(answer: rustyline::Result<String>) -> Result<bool, Failure> {
    match answer {
        Ok(answer) => Ok(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")),
        Err(ReadlineError::Interrupted | ReadlineError::Eof) => Ok(false),
        Err(error) => Err(broken(error)),
    }
}

/// Explains what was written if more may have been meant: `PUT users alice name Alice` writes the key
/// `users`.
fn hint(command: &Command<'_>) -> Option<String> {
    match command {
        Command::Append(names, Cow::Borrowed(value)) if names.len() == 1 => {
            let is_like_cell = value.split_whitespace().nth(2).is_some();
            is_like_cell.then(|| format!("(the key {}; APPENDCELL appends to a cell)", names[0]))
        }
        Command::Put { names, value: Cow::Borrowed(value), .. } if names.len() == 1 => {
            let is_like_cell = value.split_whitespace().nth(2).is_some();
            is_like_cell.then(|| format!("(the key {}; a cell is written by PUTCELL)", names[0]))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_that_move_data_or_members_need_consent() {
        for (line, asked) in [
            ("LEAVE abcde", true),
            ("SPLIT 1", true),
            ("COORDINATORS ADD h:1", true),
            ("COORDINATORS REMOVE 2", true),
            ("COORDINATORS", false),
            ("DELETE k", false),
        ] {
            assert_eq!(needs_consent(&parse(line).unwrap()).is_some(), asked, "{line}");
        }
    }

    #[test]
    fn only_yes_is_consent() {
        for (answer, yes) in [("y", true), (" YES ", true), ("", false), ("no", false), ("yesterday", false)]
        {
            assert_eq!(is_yes(Ok(answer.to_owned())), Ok(yes), "{answer}");
        }
        assert_eq!(is_yes(Err(ReadlineError::Interrupted)), Ok(false));
    }

    #[test]
    fn put_that_looks_like_a_cell_gets_a_hint() {
        for (line, hinted) in [
            ("PUT users alice name Alice", true),
            ("PUT greeting hello world", false),
            ("PUTCELL users alice name Alice in Wonderland", false),
        ] {
            assert_eq!(hint(&parse(line).unwrap()).is_some(), hinted, "{line}");
        }
    }
}
