//! Workers and coordinators that come and go under a steady load.

mod addresses;
mod both_roles;
mod coordinators;
mod directories;
mod distance;
mod early_answers;
mod home;
mod moves;
mod plans;
mod recovery;
mod replace;
mod restart;
pub(crate) mod restored_copy;
mod scaling;
mod secret;
mod tls;
mod wiped;
mod workers;
mod zones;
