//! Leader election (spec: recipes, section 3.7).

mod campaign;
mod candidacy;
mod leader_watch;
mod leadership;

pub use campaign::Election;
pub use candidacy::Candidacy;
pub use leadership::Leadership;
