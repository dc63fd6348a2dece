//! What a node shows of the API and the cluster: the API's description for programs, and a page for people.

pub(super) mod openapi;
pub(super) mod page;
mod ring_svg;
pub(super) mod settings;
#[cfg(test)]
mod tests;
