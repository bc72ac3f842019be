//! Sealed-bid auctions with escrow, for the parties' customers. `README.md` runs one.
//!
//! A customer's account is its Ed25519 key. Parties pass its signed commands on, and cannot forge
//! them. The highest bid wins, and pays what it has bid.
//!
//! | input | from | effect |
//! | --- | --- | --- |
//! | `open` | a customer | creates its account |
//! | `issue ACCOUNT AMOUNT`, `mint ACCOUNT ITEM` | the client acme | creates money, or an item |
//! | `sell ITEM ROUND RESERVE SECONDS` | the item's owner | begins the item's next auction |
//! | `bid ITEM ROUND SEAL DEPOSIT` | a customer | puts the deposit into escrow |
//! | `close ITEM ROUND` | anybody, after `SECONDS` | ends the bidding |
//! | `reveal ITEM ROUND ACCOUNT AMOUNT SALT` | whoever knows the salt | opens a seal |
//! | `settle ITEM ROUND` | anybody, `SECONDS` after that, or once all seals are open | exchanges item and price |
//! | `refund ITEM ROUND ACCOUNT` | anybody | returns the rest of a deposit whose seal was opened |
//!
//! A customer's input is `signed ACCOUNT SIGNATURE COMMAND`. After a timeout, any input can be sent
//! again, and gets the same output. Only `issue` needs a [number](once) for that. This ends when a later
//! auction or bid takes the room of a settled one; a refund that is still due is then paid.
//!
//! There is a fixed number of keys for each account and each item. No call visits all bids of an
//! auction, so their number can make no call fail.

mod accounts;
mod auctions;
mod records;

use auctions::AuctionId;
use quorate_guest::{Refusal, client, once};

quorate_guest::program!(run);

/// A client, and not a party: acme passes its customers' inputs on with another one.
const ISSUER: &str = "acme";

/// The caller pays for the work of parsing an input, although a customer may have written it.
const MAX_INPUT_BYTES: usize = 512;

fn run(input: &[u8]) -> Result<Vec<u8>, Refusal> {
    if input.len() > MAX_INPUT_BYTES {
        return Err(format!("an input has at most {MAX_INPUT_BYTES} bytes").into());
    }
    if client() == ISSUER {
        return once(input, dispatch_of_issuer);
    }
    dispatch(str::from_utf8(input)?).map(Vec::from)
}

fn dispatch_of_issuer(command: &str) -> Result<String, Refusal> {
    match Vec::from_iter(command.split(' '))[..] {
        ["issue", account, amount] => accounts::issue(account, amount.parse()?),
        ["mint", account, item] => auctions::mint(account, item),
        _ => dispatch(command),
    }
}

fn dispatch(command: &str) -> Result<String, Refusal> {
    match Vec::from_iter(command.split(' '))[..] {
        ["signed", account, signature, ref command @ ..] => {
            accounts::require_signature(account, &command.join(" "), signature)?;
            dispatch_signed(account, command)
        }
        ["close", item, round] => AuctionId::parse(item, round)?.close(),
        ["reveal", item, round, account, amount, salt] => {
            AuctionId::parse(item, round)?.reveal(account, amount.parse()?, salt)
        }
        ["settle", item, round] => AuctionId::parse(item, round)?.settle(),
        ["refund", item, round, account] => AuctionId::parse(item, round)?.refund(account),
        _ => Err("expected signed, close, reveal, settle or refund, with its arguments; only the \
                  client acme can issue and mint"
            .into()),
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
