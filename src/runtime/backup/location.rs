//! Where a backup lies.

use std::{fmt, path::PathBuf, str::FromStr};

use percent_encoding::percent_decode_str;

use super::error::Error;

/// The place of one backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// A directory, or the file that `GET /backup` gave; an absolute path.
    Path(PathBuf),
    /// A prefix in a bucket. The `AWS_*` variables of the environment say how to reach it.
    S3 {
        bucket: String,
        /// The prefix, without a slash at either end.
        prefix: String,
    },
}

impl Location {
    /// Returns the place beside this one that has the last name of `other`.
    pub(super) fn sibling(&self, other: &str) -> Option<Self> {
        format!("{}/{}", self.to_string().rsplit_once('/')?.0, other.rsplit_once('/')?.1).parse().ok()
    }
}

impl FromStr for Location {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let path = |path: &str| Some(Self::Path(std::path::absolute(path).ok()?.components().collect()));
        let location = match text.split_once("://") {
            None => path(text),
            Some(("file", rest)) => {
                let rest = percent_decode_str(rest.strip_prefix("localhost").unwrap_or(rest)).decode_utf8();
                rest.ok().filter(|rest| rest.starts_with('/')).and_then(|rest| path(&rest))
            }
            Some(("s3", rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let is_name = bucket.starts_with(|first: char| first.is_ascii_alphanumeric())
                    && bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
                let prefix = object_store::path::Path::parse(prefix).ok().filter(|_| is_name);
                prefix.map(|prefix| Self::S3 { bucket: bucket.into(), prefix: prefix.into() })
            }
            Some(_) => None,
        };
        // The text is not repeated: it may be a URL with a password.
        location.filter(|location| !location.to_string().contains(char::is_control)).ok_or_else(|| {
            Error::Invalid("the place of a backup is file:///absolute/path or s3://bucket/prefix".into())
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => write!(f, "file://{}", path.to_string_lossy().replace('%', "%25")),
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}
