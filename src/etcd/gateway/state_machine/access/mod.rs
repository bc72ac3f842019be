//! Who may call. [`crate::server::access`] has the overview, and the files and threads.
//!
//! | module | contains |
//! | --- | --- |
//! | `users` | the users, and what is stored of a password |
//! | `token` | the proof of a login |
//! | `logins` | checks passwords, at a pace that makes guessing slow |
//! | `credentials` | what one connection has proved, and when that ends |
//! | `allowance` | what it may do until then |
//! | `reload` | when changed files are read |

mod allowance;
mod credentials;
mod logins;
mod reload;
mod token;
mod users;

pub(crate) use allowance::Allowance;
pub(crate) use credentials::{Credentials, Rules, TokenError, is_open_method};
#[cfg(test)]
pub(crate) use logins::LoginTimer;
pub(crate) use logins::{Attempt, Failure, LoginId, LoginOrigin, LoginOutput, Logins};
pub(crate) use reload::{Changes, POLL_INTERVAL, Stamp};
pub use users::{Password, UserName, Users, UsersError};
pub(crate) use users::{Salt, Verifier};
