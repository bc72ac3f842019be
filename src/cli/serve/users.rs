//! `quorate user`: maintains the file of a gateway's users. It needs no cluster.

use crate::globals::Globals;
use crate::{Exit, Failure, files};
use clap::{Args, Subcommand};
use quorate_gateway::{Password, UserName, Users, UsersError};
use serde::Serialize;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

/// Manage the users and passwords of a gateway
///
/// These commands edit the file that you pass to 'quorate gateway --users'. The gateway then
/// requires etcd clients to log in, and reloads the file when it changes. Unlike in etcd, users
/// have no roles: they all have the rights of the gateway's client (see 'quorate client --help').
#[derive(Subcommand)]
pub enum Command {
    /// Add a user, and create the file if it does not exist
    ///
    /// Asks for the password, or reads it from standard input if that is not a terminal.
    #[command(after_help = "Examples:
  quorate user add billing --users users
  quorate user add billing --users users < password.txt

Exits with 1 if the user exists.")]
    Add(User),
    /// Change a user's password, which ends its tokens and connections
    ///
    /// Asks for the password, or reads it from standard input if that is not a terminal.
    #[command(after_help = "Examples:
  quorate user passwd billing --users users

Exits with 1 if the user does not exist.")]
    Passwd(User),
    /// Remove a user, which ends its tokens and connections
    #[command(after_help = "Examples:
  quorate user remove billing --users users

Exits with 1 if the user does not exist.")]
    Remove(User),
    /// List the users
    #[command(after_help = "Examples:
  quorate user list --users users")]
    List(File),
}

#[derive(Args)]
pub struct User {
    /// The name with which the etcd client logs in
    name: UserName,
    #[command(flatten)]
    file: File,
}

#[derive(Args)]
pub struct File {
    /// The file of users
    #[arg(long, value_name = "FILE")]
    users: PathBuf,
}

#[derive(Serialize)]
struct Changed<'a> {
    user: &'a UserName,
}

#[derive(Serialize)]
struct Listed<'a> {
    users: Vec<&'a UserName>,
}

impl Command {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        match self {
            Command::Add(user) => {
                let password = read_password(&user.name)?;
                user.edit(globals, "Added", |users| users.add(&user.name, &password))
            }
            Command::Passwd(user) => {
                let password = read_password(&user.name)?;
                user.edit(globals, "Changed the password of", |users| {
                    users.remove(&user.name)?;
                    users.add(&user.name, &password)
                })
            }
            Command::Remove(user) => {
                user.edit(globals, "Removed", |users| users.remove(&user.name))
            }
            Command::List(file) => {
                let users = Users::read(&file.users)?;
                let text = String::from_iter(users.names().map(|name| format!("{name}\n")));
                globals.output().print(&text, &Listed { users: users.names().collect() })
            }
        }
    }
}

impl User {
    fn edit(
        &self,
        globals: &Globals,
        done: &str,
        change: impl Fn(&mut Users) -> Result<(), UsersError>,
    ) -> Result<(), Failure> {
        Users::edit(&self.file.users, change)?;
        let text = format!(
            "{done} {}. Gateways that read {} apply this within two seconds.\n",
            self.name,
            files::printable(&self.file.users)
        );
        globals.output().print(&text, &Changed { user: &self.name }).map_err(Failure::after_success)
    }
}

/// There is no option for the password, because other users can read a command line.
fn read_password(name: &UserName) -> Result<Password, Failure> {
    let text = if std::io::stdin().is_terminal() { ask_twice(name)? } else { read_one_line()? };
    Ok(Password::new(text)?)
}

fn ask_twice(name: &UserName) -> Result<String, Failure> {
    let ask = |prompt: &str| {
        rpassword::prompt_password(prompt).map_err(|error| {
            Failure::local(format!(
                "cannot ask for the password ({error}): pipe it to this command"
            ))
        })
    };
    let password = ask(&format!("Password for {name}: "))?;
    if ask("The same again: ")? != password {
        return Err(Failure::usage("the passwords differ, so nothing was changed: try again"));
    }
    Ok(password)
}

fn read_one_line() -> Result<String, Failure> {
    let input = String::from_utf8(files::read_file_or_stdin(Path::new("-"))?).map_err(|_| {
        Failure::usage("the password is not UTF-8, so no etcd client could send it")
    })?;
    match Vec::from_iter(input.lines())[..] {
        [line] => Ok(line.to_owned()),
        _ => Err(Failure::usage("standard input must have exactly one line, with the password")),
    }
}

impl From<UsersError> for Failure {
    fn from(error: UsersError) -> Failure {
        let exit = match error {
            UsersError::Exists(_) | UsersError::Unknown(_) => Exit::Refused,
            UsersError::Name | UsersError::Password => Exit::Usage,
            UsersError::Read { .. } | UsersError::Write { .. } | UsersError::Line { .. } => {
                Exit::Local
            }
            UsersError::Random(_) => Exit::Temporary,
        };
        Failure::new(exit, error)
    }
}
