//! A bank: only acme issues money, a party spends only its own, and no balance goes below zero.
//!
//! | input | output |
//! | --- | --- |
//! | `issue PARTY AMOUNT`, `transfer PARTY AMOUNT` | the receiver's new balance |
//! | `total` | the sum of all balances |

use quorate_guest::{Refusal, caller, get_text, keys, log, put};

quorate_guest::program!(bank);

const ISSUER: &str = "acme";

fn bank(input: &[u8]) -> Result<String, Refusal> {
    let words = Vec::from_iter(str::from_utf8(input)?.split(' '));
    let result = match words[..] {
        ["issue", receiver, amount] if caller() == ISSUER => deposit(receiver, parse(amount)?)?,
        ["issue", _, _] => return Err("only acme issues money".into()),
        ["transfer", receiver, amount] => {
            let amount = parse(amount)?;
            withdraw(&caller(), amount)?;
            deposit(receiver, amount)?
        }
        ["total"] => keys("balance/").map(read).sum(),
        _ => return Err("expected 'issue PARTY AMOUNT', 'transfer PARTY AMOUNT' or 'total'".into()),
    };
    Ok(result.to_string())
}

fn parse(amount: &str) -> Result<u64, Refusal> {
    let amount = amount.parse().ok().filter(|amount| *amount > 0);
    Ok(amount.ok_or("the amount must be a positive number")?)
}

fn read(key: impl AsRef<[u8]>) -> u64 {
    get_text(key).map_or(0, |balance| balance.parse().expect("only this program writes balances"))
}

fn withdraw(party: &str, amount: u64) -> Result<(), Refusal> {
    let key = format!("balance/{party}");
    let balance = read(&key);
    log(format!("{party} has {balance}"));
    put(key, balance.checked_sub(amount).ok_or("insufficient funds")?.to_string());
    Ok(())
}

fn deposit(party: &str, amount: u64) -> Result<u64, Refusal> {
    let key = format!("balance/{party}");
    let balance = read(&key).checked_add(amount).ok_or("the balance is too large")?;
    put(key, balance.to_string());
    Ok(balance)
}
