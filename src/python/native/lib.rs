//! The native extension of the Python package `quorate_client`. It wraps the Rust client, and is
//! private: applications use the interface that the package defines in Python.
//!
//! **Rust never waits on a Python thread, and no Rust thread touches Python.** Each method returns a
//! `Call`, which is a future that Python polls. In between, Python sleeps on the socket of
//! a `Bell`, with `poll` or in its event loop. So Ctrl-C and cancellation work as for any
//! socket, and mean what dropping the future means in Rust. And the interpreter can exit at any time: it
//! would abort the process if it had to end a thread inside Rust.
//!
//! | module | contains |
//! | --- | --- |
//! | `reactor` | the thread of one client, and what a fork means for it |
//! | `call` | futures for Python |
//! | `connection`, `stream`, `hold` | requests; lists and watches; leases and locks |
//! | `operation`, `outcome`, `failure` | what goes in, and what comes out |
//! | `verify` | receipts |

mod call;
mod connection;
mod failure;
mod hold;
mod operation;
mod outcome;
mod reactor;
mod stream;
mod verify;

#[pyo3::pymodule(gil_used = true)]
mod _native {
    #[pymodule_export]
    use super::{
        call::{Bell, Call},
        connection::Connection,
        failure::NativeError,
        hold::Hold,
        operation::Operation,
        stream::Stream,
        verify::verify,
    };
}
