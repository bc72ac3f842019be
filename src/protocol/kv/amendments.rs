//! Deletes or reassigns protected keys, as administrators have decided (PO-6).

use crate::evaluate::Evaluation;
use crate::policy::Authority;
use crate::{Action, MAX_KEY_BYTES, REQUESTS_PREFIX, StoreSummary, history};
use quorate_core::types::ClientId;
use quorate_state::{Amendment, PolicyRefusal, RawContext, RawData, RawSnapshot};

/// Makes all amendments in one revision, or none. Each comes with the client that counts as its
/// writer.
pub(super) fn amend(
    amendments: &[(&Amendment, ClientId)],
    context: &RawContext,
    data: &mut RawData<'_>,
) -> Result<(), PolicyRefusal> {
    let snapshot = data.snapshot();
    let before = StoreSummary::of(&snapshot);
    let mut evaluation = Evaluation::new(&snapshot, Some(context), before.revision + 1)
        .with_authority(Authority::Amendment);
    for (amendment, writer) in amendments {
        require_amendable(amendment, &snapshot)?;
        match &amendment.reassignment {
            Some(reassignment) => evaluation.put_as(*writer, &amendment.key, &reassignment.value),
            None => {
                let deletion = Action::delete(&amendment.key);
                evaluation.act(&deletion).expect("a deletion that returns nothing is not refused");
            }
        }
    }

    // No quota applies. A party could otherwise block the proposal by filling the store.
    let changes = evaluation.into_unchecked_changes();
    let mut summary = before;
    history::write(data, &mut summary, &changes, context);
    history::remove_old_changes(data, &before, &mut summary, context);
    history::save(data, &before, &summary);
    Ok(())
}

fn require_amendable(
    Amendment { key, holder, .. }: &Amendment,
    snapshot: &RawSnapshot<'_>,
) -> Result<(), PolicyRefusal> {
    let protection = snapshot.policy_from(key).filter(|found| key.starts_with(&found.prefix));
    let is_amendable = protection.is_some_and(|found| found.policy.allows_amendments());
    if !is_amendable || key.len() > MAX_KEY_BYTES || key.starts_with(REQUESTS_PREFIX.as_bytes()) {
        return Err(PolicyRefusal::NotAmendable(key.clone()));
    }

    // The holder must not be able to block the proposal, so we check only who holds the key. The
    // amendment applies even if the holder has changed or deleted the key meanwhile.
    let Some(record) = history::latest(snapshot, key) else { return Ok(()) };
    let writer = snapshot.client(record.owner);
    let current = writer.map(|(client, _)| client.owner).unwrap_or_default();
    if current == *holder {
        Ok(())
    } else {
        Err(PolicyRefusal::OtherHolder { key: key.clone(), holder: current })
    }
}
