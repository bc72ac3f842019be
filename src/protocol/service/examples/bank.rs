//! A replicated bank ledger: a complete server binary, and its tests.
//!
//! ```sh
//! cargo run --example bank -- init --dir ledger    # prints the next steps
//! cargo test --example bank
//! ```
//!
//! Each client owns the account with its number. Only client 0, the teller, can deposit money.

use quorate_service::{Caller, Context, Data, KeyRange, Service, Snapshot, Touched};
use serde::{Deserialize, Serialize};
use std::process::ExitCode;

pub fn main() -> ExitCode {
    quorate::run(Bank)
}

const TELLER: u32 = 0;

/// Limits the size of the ledger.
const ACCOUNTS: u32 = 100_000;

struct Bank;

#[derive(Debug, Serialize, Deserialize)]
enum Operation {
    Deposit { to: u32, amount: u64 },
    Transfer { to: u32, amount: u64 },
}

#[derive(Debug, Serialize, Deserialize)]
enum Query {
    Balance(u32),
    /// The money in all accounts.
    Total,
}

#[derive(PartialEq, Debug, Serialize, Deserialize)]
enum BankError {
    NotTheTeller,
    NoSuchAccount,
    InsufficientFunds { balance: u64 },
    Overflow,
}

impl Service for Bank {
    const NAME: &str = "bank";
    const VERSION: &str = env!("CARGO_PKG_VERSION");

    type Operation = Operation;
    type Output = ();
    type Error = BankError;
    type Query = Query;
    type Response = u128;

    fn apply(
        &self,
        context: &Context,
        operation: Operation,
        data: &mut Data,
    ) -> Result<(), BankError> {
        match operation {
            Operation::Deposit { .. } if context.caller.client != TELLER => {
                Err(BankError::NotTheTeller)
            }
            Operation::Deposit { to, amount } => credit(data, to, amount),
            Operation::Transfer { to, amount } => {
                debit(data, context.caller.client, amount)?;
                // If this fails, the debit is rolled back.
                credit(data, to, amount)
            }
        }
    }

    fn query(&self, _: &Caller, query: Query, data: &Snapshot) -> u128 {
        match query {
            Query::Balance(account) => balance(data, account).into(),
            Query::Total => {
                data.range::<u64>(&KeyRange::all()).map(|(_, balance)| u128::from(balance)).sum()
            }
        }
    }

    /// Optional: lets clients with access to only some accounts send operations.
    fn operation_keys(&self, caller: &Caller, operation: &Operation) -> Vec<Touched> {
        let accounts = match *operation {
            Operation::Deposit { to, .. } => vec![to],
            Operation::Transfer { to, .. } => vec![caller.client, to],
        };
        let keys = accounts.into_iter().map(|account| KeyRange::single(account.to_be_bytes()));
        keys.flat_map(|key| [Touched::read(key.clone()), Touched::written(key)]).collect()
    }

    /// Optional: lets a client read a balance without the right to read all keys.
    fn query_keys(&self, _: &Caller, query: &Query) -> Option<KeyRange> {
        match query {
            Query::Balance(account) => Some(KeyRange::single(account.to_be_bytes())),
            Query::Total => None,
        }
    }
}

fn balance(data: &Snapshot, account: u32) -> u64 {
    data.get(account.to_be_bytes()).unwrap_or(0)
}

fn debit(data: &mut Data, account: u32, amount: u64) -> Result<(), BankError> {
    let balance = balance(&data.snapshot(), account);
    let rest = balance.checked_sub(amount).ok_or(BankError::InsufficientFunds { balance })?;
    data.put(account.to_be_bytes(), &rest);
    Ok(())
}

fn credit(data: &mut Data, account: u32, amount: u64) -> Result<(), BankError> {
    if account >= ACCOUNTS {
        return Err(BankError::NoSuchAccount);
    }
    let sum = balance(&data.snapshot(), account).checked_add(amount).ok_or(BankError::Overflow)?;
    data.put(account.to_be_bytes(), &sum);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Operation::{Deposit, Transfer};
    use super::*;
    use quorate_client::TypedClient;
    use quorate_service::Harness;
    use quorate_testkit::Cluster;

    type TestResult = Result<(), Box<dyn std::error::Error>>;

    const ALICE: u32 = 1;
    const BOB: u32 = 2;

    #[test]
    fn failed_operations_move_no_money() -> TestResult {
        let mut bank = Harness::new(|| Bank);
        let deposit = Deposit { to: ALICE, amount: 100 };
        assert_eq!(bank.execute(TELLER, &deposit)?, Ok(()));
        assert_eq!(bank.execute(ALICE, &deposit)?, Err(BankError::NotTheTeller));
        let misdirected = Transfer { to: ACCOUNTS, amount: 30 };
        assert_eq!(bank.execute(ALICE, &misdirected)?, Err(BankError::NoSuchAccount));
        assert_eq!(bank.query(ALICE, &Query::Balance(ALICE))?, 100);
        bank.replay();
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn lying_replica_cannot_change_a_balance() -> TestResult {
        let cluster =
            Cluster::builder().service(|| Bank).byzantine(2, "client-liar").start().await?;
        let teller = TypedClient::<Bank>::new(cluster.client().await?);
        let alice = TypedClient::<Bank>::new(cluster.client().await?);

        assert_eq!(teller.execute(&Deposit { to: ALICE, amount: 100 }).await?, Ok(()));
        let transfer = Transfer { to: BOB, amount: 70 };
        assert_eq!(alice.execute(&transfer).await?, Ok(()));
        let refused = Err(BankError::InsufficientFunds { balance: 30 });
        assert_eq!(alice.execute(&transfer).await?, refused);

        assert_eq!(alice.query(&Query::Balance(BOB)).await?, 70);
        assert_eq!(alice.query_ordered(&Query::Total).await?, 100);
        Ok(cluster.shutdown().await?)
    }
}
