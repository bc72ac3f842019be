//! A bank: only acme issues money, a party spends only its own, and no balance goes below zero.
//!
//! | input | output |
//! | --- | --- |
//! | `issue PARTY AMOUNT`, `transfer PARTY AMOUNT` | the receiver's new balance |
//! | `total` | the sum of all balances |
//!
//! An input that begins with a number, as in `#7 transfer bolt 70`, can safely be [repeated](once).

use quorate_guest::{Refusal, caller, get_text, is_party, keys, once, put};

quorate_guest::program!(|input| once(input, bank));

const ISSUER: &str = "acme";

fn bank(command: &str) -> Result<String, Refusal> {
    let words = Vec::from_iter(command.split_ascii_whitespace());
    let result = match words[..] {
        ["issue", receiver, amount] if caller() == ISSUER => {
            let amount = parse(amount)?;
            total().checked_add(amount).ok_or("the total would be too large")?;
            deposit(receiver, amount)?
        }
        ["issue", _, _] => return Err("only acme issues money".into()),
        ["transfer", receiver, amount] => {
            let amount = parse(amount)?;
            withdraw(&caller(), amount)?;
            deposit(receiver, amount)?
        }
        ["total"] => total(),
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

fn total() -> u64 {
    keys("balance/").map(read).sum()
}

fn withdraw(party: &str, amount: u64) -> Result<(), Refusal> {
    let key = ["balance/", party].concat();
    let left = read(&key).checked_sub(amount).ok_or("insufficient funds")?;
    put(key, left.to_string());
    Ok(())
}

fn deposit(party: &str, amount: u64) -> Result<u64, Refusal> {
    // Otherwise a typo would lose the money, and a party could open accounts until `total` fails.
    if !is_party(party) {
        return Err(format!("{party} is no party").into());
    }
    let key = ["balance/", party].concat();
    let balance = read(&key) + amount;
    put(key, balance.to_string());
    Ok(balance)
}
