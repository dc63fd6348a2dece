//! The checks of a transaction that need no state. The router runs them, so a malformed transaction is
//! refused at once and takes no log entry.

use super::{
    answer::{
        Limit, MAX_ETCD_BRANCH_OPS, MAX_ETCD_KEY_BYTES, MAX_ETCD_TXN_DEPTH, MAX_ETCD_TXN_OPS, Refusal,
        require,
    },
    request::{Op, Span, Txn},
};

/// The keys that some operations may put, and the spans that they may delete.
#[derive(Default)]
struct Written<'t> {
    keys: Vec<&'t [u8]>,
    spans: Vec<&'t Span>,
}

impl Written<'_> {
    /// Returns whether one of its puts meets a write of the other.
    fn meets(&self, other: &Self) -> bool {
        self.keys
            .iter()
            .any(|key| other.keys.contains(key) || other.spans.iter().any(|span| span.contains(key)))
    }

    fn add(&mut self, other: Self) {
        self.keys.extend(other.keys);
        self.spans.extend(other.spans);
    }
}

impl Span {
    /// Checks the length of its ends. A list goes on at its last key and a zero byte.
    pub fn check_size(&self) -> Result<(), Refusal> {
        require(
            self.key.len().max(self.end.len()) <= MAX_ETCD_KEY_BYTES + 1,
            Refusal::Exceeds(Limit::KeyBytes),
        )
    }

    fn check(&self) -> Result<(), Refusal> {
        require(!self.key.is_empty(), Refusal::KeyNotProvided).and(self.check_size())
    }
}

impl Txn {
    /// Checks the form of both branches.
    pub fn check(&self) -> Result<(), Refusal> {
        self.check_level(1, &mut 0).map(drop)
    }

    fn check_level(&self, depth: usize, total: &mut usize) -> Result<Written<'_>, Refusal> {
        let lengths = [self.compare.len(), self.success.len(), self.failure.len()];
        *total += lengths.iter().sum::<usize>();
        let fits = lengths.iter().all(|length| *length <= MAX_ETCD_BRANCH_OPS);
        require(
            fits && *total <= MAX_ETCD_TXN_OPS && depth <= MAX_ETCD_TXN_DEPTH,
            Refusal::Exceeds(Limit::Operations),
        )?;
        self.compare.iter().try_for_each(|(span, ..)| span.check())?;
        // Only one branch runs, so the two may write the same key.
        let mut written = check_branch(&self.success, depth, total)?;
        written.add(check_branch(&self.failure, depth, total)?);
        Ok(written)
    }
}

fn check_branch<'t>(ops: &'t [Op], depth: usize, total: &mut usize) -> Result<Written<'t>, Refusal> {
    let mut earlier = Written::default();
    for op in ops {
        let mut own = Written::default();
        match op {
            Op::Range(range) => range.span.check()?,
            Op::Put(put) => {
                require(!put.key.is_empty(), Refusal::KeyNotProvided)?;
                require(put.key.len() <= MAX_ETCD_KEY_BYTES, Refusal::Exceeds(Limit::KeyBytes))?;
                require(!put.keeps_value || put.value.is_empty(), Refusal::ValueProvided)?;
                require(!put.keeps_lease || put.lease == 0, Refusal::LeaseProvided)?;
                own.keys.push(&put.key);
            }
            Op::Delete { span, .. } => {
                span.check()?;
                own.spans.push(span);
            }
            Op::Txn(inner) => own = inner.check_level(depth + 1, total)?,
        }
        require(!own.meets(&earlier) && !earlier.meets(&own), Refusal::DuplicateKey)?;
        earlier.add(own);
    }
    Ok(earlier)
}
