//! Processor quotas by cgroups(7), so that each node acts as if it had a small machine of its own.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{Error, systems::Running};

/// The usual place of the hierarchy of version 2, and of those of version 1.
const MOUNT: &str = "/sys/fs/cgroup";

/// A process may use its share of each such period, and then waits for the next. The kernel's default of
/// 100 ms would stall every request that meets a waiting node, which a slow machine does not.
const PERIOD: Duration = Duration::from_millis(20);

/// One new cgroup for each node. Dropping removes them, which needs their processes to have ended.
pub(super) struct Quotas {
    is_v2: bool,
    groups: Vec<PathBuf>,
}

impl Quotas {
    /// Makes empty cgroups without limits.
    pub(super) fn new(count: usize) -> Result<Quotas, Error> {
        let failed = |why: String| {
            format!("{why}; --scaling needs the right to make cgroups with the controller cpu, as root has")
        };
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let (parent, is_v2) = parent(&own).ok_or_else(|| failed(format!("{MOUNT} offers no quotas")))?;
        let mut quotas = Quotas { is_v2, groups: Vec::new() };
        for number in 0..count {
            let group = parent.join(format!("quoring-bench-{}-{number}", std::process::id()));
            fs::create_dir(&group)
                .map_err(|error| failed(format!("{} cannot be made ({error})", group.display())))?;
            quotas.groups.push(group);
        }
        Ok(quotas)
    }

    /// Moves each node into a cgroup of its own, which allows it this share of a core.
    pub(super) fn limit(&self, nodes: &[Running], cores: f64) -> Result<(), Error> {
        if nodes.len() > self.groups.len() {
            return Err("there are more nodes than cgroups".into());
        }
        for (group, node) in self.groups.iter().zip(nodes) {
            write(group, "cgroup.procs", &node.pid.to_string())?;
        }
        self.set(Some(PERIOD.mul_f64(cores)))
    }

    /// Lets the nodes use all processors again.
    pub(super) fn lift(&self) -> Result<(), Error> {
        self.set(None)
    }

    fn set(&self, quota: Option<Duration>) -> Result<(), Error> {
        let (quota, period) = (quota.map(|quota| quota.as_micros().to_string()), PERIOD.as_micros());
        for group in &self.groups {
            if self.is_v2 {
                write(group, "cpu.max", &format!("{} {period}", quota.as_deref().unwrap_or("max")))?;
            } else {
                write(group, "cpu.cfs_period_us", &period.to_string())?;
                write(group, "cpu.cfs_quota_us", quota.as_deref().unwrap_or("-1"))?;
            }
        }
        Ok(())
    }
}

impl Drop for Quotas {
    fn drop(&mut self) {
        for group in &self.groups {
            if let Err(error) = fs::remove_dir(group) {
                eprintln!("cluster: {} cannot be removed: {error}", group.display());
            }
        }
    }
}

/// Returns the cgroup below which new ones get the controller `cpu`, and whether it is of version 2. `own`
/// lists the cgroups of this process.
fn parent(own: &str) -> Option<(PathBuf, bool)> {
    let path_of = |controller: &str| {
        own.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            controllers.split(',').any(|name| name == controller).then(|| path.trim_start_matches('/'))
        })
    };
    if let Some(path) = path_of("cpu") {
        return Some((Path::new(MOUNT).join("cpu").join(path), false));
    }
    // In version 2, a cgroup with processes passes no controller on. The nearest one that does is taken, so
    // that no existing cgroup has to be changed.
    let passes_cpu_on = |group: &&Path| {
        let controllers = fs::read_to_string(group.join("cgroup.subtree_control"));
        controllers.is_ok_and(|names| names.split_whitespace().any(|name| name == "cpu"))
    };
    Some((Path::new(MOUNT).join(path_of("")?).ancestors().find(passes_cpu_on)?.to_owned(), true))
}

fn write(group: &Path, file: &str, text: &str) -> Result<(), Error> {
    let path = group.join(file);
    let failed = |error: io::Error| format!("cannot write {text} to {}: {error}", path.display()).into();
    fs::write(&path, text).map_err(failed)
}
