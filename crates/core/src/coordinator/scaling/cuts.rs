//! Where to cut a hot shard under `folders`, by a sample of its requests.

use quoring_api::{
    ids::{KeyRange, Position},
    partitioner::FOLDER_MASKS,
};

/// The first and the last position that a request needs in one shard. Only those of a transaction differ.
pub type Span = (Position, Position);

/// A smaller sample gives no cuts.
const MIN_SAMPLE: usize = 100;

/// A folder is cut only if the sample has this many of its rows. A small folder is worth more whole: its
/// transactions are one entry, and its watchers see each of them at once. The shard's leader has
/// [joined](crate::shard::join_small_folders) the rows of a folder with few cells, however busy they are.
pub(crate) const MIN_CUT_FOLDER_ROWS: usize = 64;

/// A cut divides at most one request for this many on its lighter side. Each becomes a two-phase commit.
const DIVIDED_ONE_IN: usize = 4;

/// A place between two sampled rows.
#[derive(Clone, Copy)]
struct Border {
    at: Position,
    /// The number of requests below it.
    below: usize,
    /// The number of folders that it lies within.
    depth: usize,
}

/// Returns the ascending positions that cut an arc into at most this many pieces of about equal load. Each
/// piece has at least half of an equal share, so one hot row or small folder gives no cut.
pub fn cuts(arc: KeyRange, sample: &[Span], pieces: usize) -> Vec<Position> {
    let borders = borders(arc, sample);
    let (count, mut taken) = (sample.iter().filter(|(first, _)| arc.contains(*first)).count(), 0);
    let (least, near) = (count.div_ceil(2 * pieces.max(1)), count / (8 * pieces.max(1)));
    let cut = |piece: usize| {
        let distance = |border: &Border| border.below.abs_diff(piece * count / pieces);
        // A cut that is far off would take the place of a later one.
        let fits = |border: &&Border| {
            (taken + least..=count - least).contains(&border.below) && distance(border) <= 2 * least
        };
        let rank = |border: &&Border| {
            (if distance(border) <= near { border.depth } else { usize::MAX }, distance(border))
        };
        let best = borders.iter().filter(fits).min_by_key(rank)?;
        taken = best.below;
        Some(best.at)
    };
    if count < MIN_SAMPLE { Vec::new() } else { (1..pieces).filter_map(cut).collect() }
}

/// Returns the places at which an arc may be cut.
fn borders(arc: KeyRange, sample: &[Span]) -> Vec<Border> {
    let (mut firsts, mut lasts): (Vec<_>, Vec<_>) =
        sample.iter().copied().filter(|(first, _)| arc.contains(*first)).unzip();
    firsts.sort_unstable();
    lasts.sort_unstable();
    let mut rows = firsts.clone();
    // Each request of a joined subfolder counts as a row, or a large folder of small ones would seem small.
    rows.dedup_by(|row, before| row == before && row.0 & !FOLDER_MASKS[1] != 0);
    let rows_in_folder = |of: Position, mask: u64| {
        rows.partition_point(|row| row.0 <= of.0 | !mask) - rows.partition_point(|row| row.0 < of.0 & mask)
    };
    let between = |pair: &[Position]| {
        let (lower, upper) = (pair[0], pair[1]);
        let depth = FOLDER_MASKS.iter().take_while(|mask| (lower.0 ^ upper.0) & *mask == 0).count();
        if depth > 0 && rows_in_folder(upper, FOLDER_MASKS[depth - 1]) < MIN_CUT_FOLDER_ROWS {
            return None;
        }
        let at = Position(upper.0 & FOLDER_MASKS.get(depth).unwrap_or(&u64::MAX));
        let below = firsts.partition_point(|first| *first < at);
        let divided = below.saturating_sub(lasts.partition_point(|last| *last < at));
        (divided * DIVIDED_ONE_IN <= below.min(firsts.len() - below)).then_some(Border { at, below, depth })
    };
    rows.windows(2).filter(|pair| pair[0] != pair[1]).filter_map(between).collect()
}

#[cfg(test)]
mod tests {
    use quoring_api::partitioner::AnyPartitioner::Folders;

    use super::*;

    fn sample(name: impl Fn(usize) -> String) -> Vec<Span> {
        (0..4_000).map(|request| Folders.position(&name(request))).map(|at| (at, at)).collect()
    }

    #[test]
    fn a_large_folder_is_cut_into_equal_pieces_between_its_subfolders() {
        let sample = sample(|request| format!("users/{}/{}", request / 4, request % 4));
        let cuts = cuts(KeyRange::FULL, &sample, 9);
        assert!(cuts.len() == 8 && cuts.iter().all(|at| at.0 & !FOLDER_MASKS[1] == 0), "{cuts:?}");
        for (piece, at) in (1..).zip(cuts) {
            assert!(sample.iter().filter(|(first, _)| *first < at).count().abs_diff(piece * 4_000 / 9) <= 4);
        }
    }

    #[test]
    fn a_hot_row_a_small_folder_and_a_folder_of_transactions_stay_whole() {
        let many = sample(|request| format!("bank/{request}"));
        let pairs = many.windows(2).map(|pair| (pair[0].0.min(pair[1].0), pair[0].0.max(pair[1].0)));
        let mostly_one = sample(|request| format!("users/{}", if request % 20 == 0 { request } else { 1 }));
        for sample in [mostly_one, sample(|request| format!("app/{}", request % 10)), pairs.collect()] {
            assert_eq!(cuts(KeyRange::FULL, &sample, 2), []);
        }
    }

    #[test]
    fn two_small_folders_part_at_the_border_of_one() {
        let sample = sample(|request| format!("{}/{}", ["a", "b"][request % 2], request % 10));
        let border = ["a/", "b/"].map(|folder| Folders.arc_of_prefix(folder).start).into_iter().max();
        assert_eq!(cuts(KeyRange::FULL, &sample, 9), Vec::from_iter(border));
    }
}
