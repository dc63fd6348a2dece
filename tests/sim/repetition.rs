//! A seed repeats its run: the same events, and the same bytes between the nodes in the same milliseconds.
//! Otherwise a finding could not be replayed, and every run of the tests would be a new trial.

use super::{
    fault_kinds,
    run::{Plan, play},
    runs::seeds,
    transactions::Load,
    watches,
    world::{Spec, World},
};

/// The most characters shown of a line that differs.
const SHOWN_CHARS: usize = 1_000;

fn transcript(seed: u64, plan: &Plan) -> Vec<String> {
    let mut world = World::new(seed, plan.spec.clone()).unwrap();
    world.net.begin_transcript();
    let report = play(&mut world, seed, plan).unwrap_or_else(|failure| panic!("SIM_SEED={seed}: {failure}"));
    world.log_event(report.to_string());
    world.net.take_transcript()
}

fn repeats(plan: &Plan) {
    for seed in seeds(1) {
        let (first, second) = (transcript(seed, plan), transcript(seed, plan));
        assert!(first.len() > 1_000, "the transcript has only {} lines", first.len());
        if let Some(at) = (0..first.len().max(second.len())).find(|at| first.get(*at) != second.get(*at)) {
            let [one, other] = [&first, &second].map(|lines| lines.get(at).map_or("nothing", String::as_str));
            panic!("SIM_SEED={seed}: line {at} differs:\n{one:.SHOWN_CHARS$}\n{other:.SHOWN_CHARS$}");
        }
    }
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "needs a seeded tokio: source .ci/env")]
fn a_seed_repeats_its_run_with_crashes_moves_and_splits() {
    let spec = Spec { shards: 2, ..Spec::default() };
    repeats(&Plan { spec, faults: fault_kinds::with_changes(), faults_ms: 10_000, ..Plan::default() });
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "needs a seeded tokio: source .ci/env")]
fn a_seed_repeats_its_run_with_transactions_watches_and_merges() {
    repeats(&Plan {
        faults: fault_kinds::with_changes(),
        faults_ms: 3_000,
        merges: true,
        transactions: Load::HEAVY,
        watches: watches::Load::HEAVY,
        ..Plan::default()
    });
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "needs a seeded tokio: source .ci/env")]
fn a_seed_repeats_its_run_with_keyspaces() {
    repeats(&Plan {
        spec: Spec { coordinators: 1, workers: 3, shards: 1, ..Spec::default() },
        faults_ms: 2_000,
        clients: 1,
        owners: 0,
        transactions: Load::NONE,
        watches: watches::Load::NONE,
        has_keyspaces: true,
        ..Plan::default()
    });
}
