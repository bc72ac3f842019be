//! Sealed-bid auctions with escrow, for the parties' customers. `docs/guides/auction.md` runs one.
//!
//! A customer's account is its Ed25519 key. Parties pass its signed commands on, and cannot forge
//! them. The highest bid wins, and pays what it has bid.
//!
//! | input | from | effect |
//! | --- | --- | --- |
//! | `open` | a customer | creates its account |
//! | `issue ACCOUNT AMOUNT`, `mint ACCOUNT ITEM` | acme | creates money, or an item |
//! | `sell ITEM ROUND RESERVE SECONDS` | the item's owner | begins the item's next auction |
//! | `bid ITEM ROUND SEAL DEPOSIT` | a customer | puts the deposit into escrow |
//! | `close ITEM ROUND` | anybody, after `SECONDS` | ends the bidding |
//! | `reveal ITEM ROUND ACCOUNT AMOUNT SALT` | whoever knows the salt | opens a seal |
//! | `settle ITEM ROUND` | anybody, `SECONDS` after that, or once all seals are open | exchanges item and price |
//! | `refund ITEM ROUND ACCOUNT` | anybody | returns the rest of a deposit whose seal was opened |
//!
//! A customer's input is `signed ACCOUNT SIGNATURE COMMAND`. After a timeout, any input can be sent
//! again, and gets the same output. Only `issue` needs a [number](once) for that.
//!
//! There is a fixed number of keys for each account, each item, and each pair of them. No call visits
//! all bids, so their number can make no call fail.

mod accounts;
mod auctions;
mod records;

use auctions::AuctionId;
use quorate_guest::{Refusal, caller, once};

quorate_guest::program!(|input| once(input, dispatch));

const ISSUER: &str = "acme";

fn dispatch(command: &str) -> Result<String, Refusal> {
    match Vec::from_iter(command.split(' '))[..] {
        ["signed", account, signature, ref command @ ..] => {
            accounts::require_signature(account, &command.join(" "), signature)?;
            dispatch_signed(account, command)
        }
        ["issue" | "mint", ..] if caller() != ISSUER => {
            Err("only acme creates money and items".into())
        }
        ["issue", account, amount] => accounts::issue(account, amount.parse()?),
        ["mint", account, item] => auctions::mint(account, item),
        ["close", item, round] => AuctionId::parse(item, round)?.close(),
        ["reveal", item, round, account, amount, salt] => {
            AuctionId::parse(item, round)?.reveal(account, amount.parse()?, salt)
        }
        ["settle", item, round] => AuctionId::parse(item, round)?.settle(),
        ["refund", item, round, account] => AuctionId::parse(item, round)?.refund(account),
        _ => {
            Err("expected signed, issue, mint, close, reveal, settle or refund, with its arguments"
                .into())
        }
    }
}

/// Anybody who has seen a signed command can send it again, even if it was refused. So each names the
/// one round in which it is valid, and has no second effect there.
fn dispatch_signed(account: &str, command: &[&str]) -> Result<String, Refusal> {
    match *command {
        ["open"] => accounts::open(account),
        ["sell", item, round, reserve, seconds] => {
            AuctionId::parse(item, round)?.sell(account, reserve.parse()?, seconds.parse()?)
        }
        ["bid", item, round, seal, deposit] => {
            AuctionId::parse(item, round)?.bid(account, seal, deposit.parse()?)
        }
        _ => Err("a customer signs open, sell or bid, with its arguments".into()),
    }
}
