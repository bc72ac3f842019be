//! The life of an auction: bidding, revealing, settled.
//!
//! A primary can hold the agreed time back, and it sees every input, also that of a refused call. If a
//! deadline ended the bidding, it could read a rival's revealed bid and still outbid it. So only a call
//! ends a phase, and time merely says when that call is allowed. **A bidder reveals only after it has
//! read that the phase is `revealing`.** No bid is accepted from then on, whatever any clock says.

use crate::accounts::{balance, credit, debit, parse_hex};
use crate::records::{load, store};
use quorate_guest::{Refusal, delete, keys, sha256, time};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Faulty primaries can shift the time, and delay a call, by about a minute together. A phase is far
/// longer, so they cannot end it before the others have had their turn.
const MIN_SECONDS: u64 = 600;

/// A seller cannot lock the deposits for longer than twice this.
const MAX_SECONDS: u64 = 7 * 24 * 3_600;

const MAX_ITEMS: u64 = 10_000;

/// A bid counts against the quota of the party that passes it on. If a rival's bids could fill that
/// quota, the party could reveal nothing, and its customers would lose their deposits.
const MAX_BIDS_PER_ACCOUNT: usize = 8;

/// At `items/ITEM`.
#[derive(Serialize, Deserialize)]
struct Item {
    minted_for: String,
    owner: String,
    /// The last round that was settled, and its output. The next auction may begin at once, and the
    /// seller may still need a receipt.
    settled: u64,
    outcome: String,
}

/// At `auctions/ITEM`. Each round replaces the one before it.
#[derive(Serialize, Deserialize)]
struct Auction {
    round: u64,
    terms: Terms,
    phase: Phase,
    /// In seconds since 1970.
    may_end_at: u64,
    bids: u64,
    revealed: u64,
    best: Option<Offer>,
}

#[derive(Serialize, Deserialize, PartialEq)]
struct Terms {
    seller: String,
    reserve: u64,
    /// The minimum length of each phase.
    seconds: u64,
}

#[derive(Serialize, Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum Phase {
    Bidding,
    Revealing,
    Settled,
}

#[derive(Serialize, Deserialize)]
struct Offer {
    account: String,
    amount: u64,
    place: u64,
}

/// At `bids/ACCOUNT/ITEM`, until its round is settled and that account needs the room.
#[derive(Serialize, Deserialize)]
struct Bid {
    round: u64,
    /// Among the bids of its round.
    place: u64,
    seal: String,
    deposit: u64,
    /// The price, if it has won.
    paid: u64,
    status: BidStatus,
}

#[derive(Serialize, Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum BidStatus {
    Sealed,
    Revealed,
    Refunded,
}

pub fn mint(account: &str, item: &str) -> Result<String, Refusal> {
    balance(account)?;
    let key = format!("items/{}", name(item)?);
    match load::<Item>(&key) {
        Some(earlier) if earlier.minted_for == account => {}
        Some(_) => return Err(format!("{item} exists already").into()),
        None => {
            let minted: u64 = load("minted").unwrap_or(0);
            if minted >= MAX_ITEMS {
                return Err(format!("there are {minted} items, which is the limit").into());
            }
            store("minted", &(minted + 1));
            let owner = account.to_owned();
            store(
                &key,
                &Item { minted_for: owner.clone(), owner, settled: 0, outcome: String::new() },
            );
        }
    }
    Ok(format!("{item} was minted for {account}"))
}

/// A name with a slash could reach another item's keys.
fn name(word: &str) -> Result<&str, Refusal> {
    let is_plain = word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if is_plain && (1..=40).contains(&word.len()) {
        return Ok(word);
    }
    Err("a name has 1 to 40 letters, digits and '-'".into())
}

/// The rounds of an item count from 1, so no two auctions ever have the same id.
pub struct AuctionId<'a> {
    item: &'a str,
    round: u64,
}

impl<'a> AuctionId<'a> {
    pub fn parse(item: &'a str, round: &str) -> Result<AuctionId<'a>, Refusal> {
        Ok(AuctionId { item: name(item)?, round: round.parse::<std::num::NonZeroU64>()?.get() })
    }

    /// The item is in escrow from now on: only the settlement changes its owner, or allows a new round.
    pub fn sell(&self, seller: &str, reserve: u64, seconds: u64) -> Result<String, Refusal> {
        let terms = Terms { seller: seller.to_owned(), reserve, seconds };
        let output = format!("{self} has begun");
        if let Ok(begun) = self.auction() {
            return if begun.terms == terms {
                Ok(output)
            } else {
                Err(format!("{self} has other terms").into())
            };
        }
        let item = self.item()?;
        if item.owner != seller || self.round != item.settled + 1 {
            return Err(format!("only the owner can sell, in round {}", item.settled + 1).into());
        }
        if !(MIN_SECONDS..=MAX_SECONDS).contains(&seconds) {
            return Err(format!("a phase takes {MIN_SECONDS} to {MAX_SECONDS} seconds").into());
        }
        self.save(&Auction {
            round: self.round,
            terms,
            phase: Phase::Bidding,
            may_end_at: time().as_secs() + seconds,
            bids: 0,
            revealed: 0,
            best: None,
        });
        Ok(output)
    }

    /// Everybody sees the deposit, so a bidder makes it larger than its bid.
    pub fn bid(&self, account: &str, seal: &str, deposit: u64) -> Result<String, Refusal> {
        let output = format!("{account} has bid in {self}");
        if let Ok(earlier) = self.bid_of(account) {
            let is_same = earlier.seal == seal && earlier.deposit == deposit;
            return if is_same {
                Ok(output)
            } else {
                Err("this account has made another bid".into())
            };
        }
        let mut auction = self.auction()?;
        if auction.phase != Phase::Bidding {
            return Err("the bidding is closed".into());
        }
        if deposit < auction.terms.reserve.max(1) {
            return Err("the deposit is zero, or below the reserve".into());
        }
        parse_hex(seal)?;

        // The new bid takes the place of a settled one, whose refund nobody may have asked for.
        let replaced = match load::<Bid>(&self.bid_key(account)) {
            Some(of_earlier_round) => Some(of_earlier_round),
            None => remove_settled_bid_if_full(account)?,
        };
        if let Some(mut replaced) = replaced {
            replaced.refund_if_due(account)?;
        }
        debit(account, deposit)?;
        auction.bids += 1;
        let bid = Bid {
            round: self.round,
            place: auction.bids,
            seal: seal.to_owned(),
            deposit,
            paid: 0,
            status: BidStatus::Sealed,
        };
        store(&self.bid_key(account), &bid);
        self.save(&auction);
        Ok(output)
    }

    pub fn close(&self) -> Result<String, Refusal> {
        let mut auction = self.auction()?;
        if auction.phase == Phase::Bidding {
            auction.require_its_time()?;
            auction.phase = Phase::Revealing;
            // It counts from now, or a late call would leave no time to reveal.
            auction.may_end_at = time().as_secs() + auction.terms.seconds;
            self.save(&auction);
        }
        Ok(format!("{self} is closed"))
    }

    /// The seal covers the account, so a rival cannot copy it. It leaves the cluster out, which the
    /// bid's signature covers, so it can still be opened after a restore.
    pub fn reveal(&self, account: &str, amount: u64, salt: &str) -> Result<String, Refusal> {
        let mut bid = self.bid_of(account)?;
        let sealed = format!("{} {} {account} {amount} {salt}", self.item, self.round);
        if hex::encode(sha256(sealed)) != bid.seal {
            return Err("the amount and the salt do not match the seal".into());
        }
        if bid.status == BidStatus::Sealed {
            let mut auction = self.auction()?;
            if auction.phase != Phase::Revealing {
                return Err("bids are revealed after the closing, and before the settlement".into());
            }
            auction.consider(
                Offer { account: account.to_owned(), amount, place: bid.place },
                bid.deposit,
            );
            bid.status = BidStatus::Revealed;
            store(&self.bid_key(account), &bid);
            self.save(&auction);
        }
        Ok(format!("{account} has revealed {amount} in {self}"))
    }

    /// Needs neither the seller nor any bidder, so nobody can lock the escrow by staying away.
    pub fn settle(&self) -> Result<String, Refusal> {
        let mut item = self.item()?;
        if item.settled == self.round {
            return Ok(item.outcome);
        }
        let mut auction = self.auction()?;
        if auction.phase != Phase::Revealing {
            return Err("the bidding is still open".into());
        }
        if auction.revealed < auction.bids {
            auction.require_its_time()?;
        }
        item.settled = self.round;
        item.outcome = format!("{self} has ended without a sale");
        if let Some(Offer { account, amount, .. }) = &auction.best {
            store(&self.bid_key(account), &Bid { paid: *amount, ..self.bid_of(account)? });
            credit(&auction.terms.seller, *amount)?;
            item.owner.clone_from(account);
            item.outcome = format!("{account} has won {self} for {amount}");
        }
        auction.phase = Phase::Settled;
        self.save(&auction);
        store(&format!("items/{}", self.item), &item);
        Ok(item.outcome)
    }

    /// The deposit of a bid that stayed sealed is destroyed. Otherwise a bidder could bid every amount
    /// from many accounts, and reveal the lowest that wins. If the seller got it, the seller could.
    pub fn refund(&self, account: &str) -> Result<String, Refusal> {
        let mut bid = self.bid_of(account)?;
        if !self.is_settled()? {
            return Err("the auction is not settled yet".into());
        }
        if bid.status == BidStatus::Sealed {
            return Err("this bid was not revealed, so its deposit is forfeited".into());
        }
        bid.refund_if_due(account)?;
        store(&self.bid_key(account), &bid);
        Ok(format!("{account} has got {} back from {self}", bid.deposit - bid.paid))
    }

    fn is_settled(&self) -> Result<bool, Refusal> {
        Ok(self.round <= self.item()?.settled)
    }

    fn item(&self) -> Result<Item, Refusal> {
        Ok(load(&format!("items/{}", self.item)).ok_or("there is no such item")?)
    }

    fn auction(&self) -> Result<Auction, Refusal> {
        let latest = load::<Auction>(&format!("auctions/{}", self.item));
        Ok(latest
            .filter(|auction| auction.round == self.round)
            .ok_or("this is not the item's latest auction")?)
    }

    fn save(&self, auction: &Auction) {
        store(&format!("auctions/{}", self.item), auction);
    }

    fn bid_of(&self, account: &str) -> Result<Bid, Refusal> {
        parse_hex(account)?;
        let latest = load::<Bid>(&self.bid_key(account));
        Ok(latest.filter(|bid| bid.round == self.round).ok_or("there is no such bid")?)
    }

    fn bid_key(&self, account: &str) -> String {
        format!("bids/{account}/{}", self.item)
    }
}

fn remove_settled_bid_if_full(account: &str) -> Result<Option<Bid>, Refusal> {
    let prefix = format!("bids/{account}/");
    let bid_keys = Vec::from_iter(keys(prefix.as_str()));
    if bid_keys.len() < MAX_BIDS_PER_ACCOUNT {
        return Ok(None);
    }
    for key in bid_keys {
        let key = String::from_utf8(key)?;
        let bid: Bid = load(&key).expect("its key was just listed");
        let auction = AuctionId { item: &key[prefix.len()..], round: bid.round };
        if auction.is_settled()? {
            delete(key);
            return Ok(Some(bid));
        }
    }
    Err(format!("this account has bid in {MAX_BIDS_PER_ACCOUNT} unsettled auctions").into())
}

impl fmt::Display for AuctionId<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "round {} of {}", self.round, self.item)
    }
}

impl Auction {
    fn require_its_time(&self) -> Result<(), Refusal> {
        match self.may_end_at.saturating_sub(time().as_secs()) {
            0 => Ok(()),
            left => Err(format!("this phase lasts for another {left} seconds").into()),
        }
    }

    /// Of equal offers, the earlier bid wins. So the order of revealing decides nothing.
    fn consider(&mut self, offer: Offer, deposit: u64) {
        let rank = |offer: &Offer| (offer.amount, std::cmp::Reverse(offer.place));
        let is_valid = (self.terms.reserve..=deposit).contains(&offer.amount);
        if is_valid && self.best.as_ref().is_none_or(|best| rank(&offer) > rank(best)) {
            self.best = Some(offer);
        }
        self.revealed += 1;
    }
}

impl Bid {
    /// Its round must be settled.
    fn refund_if_due(&mut self, account: &str) -> Result<(), Refusal> {
        if self.status == BidStatus::Revealed {
            self.status = BidStatus::Refunded;
            credit(account, self.deposit - self.paid)?;
        }
        Ok(())
    }
}
