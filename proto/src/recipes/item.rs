//! What the name and the data of a queue's item say (spec: recipes, section 3.11).

use super::names::{ITEM, KAZOO_ITEM, is_uuid};

/// Returns the due time in the name of an item without its number, in milliseconds since the Unix epoch.
pub(super) fn due_time(prefix: &str) -> Option<i64> {
    let digits = prefix.strip_prefix(ITEM)?.strip_prefix('|')?;
    i64::from_str_radix(digits.strip_suffix('|')?, 16).ok()
}

/// Returns the priority in the name of an item without its number.
pub(super) fn priority(prefix: &str) -> Option<i32> {
    if let Some(digits) = prefix.strip_prefix(KAZOO_ITEM) {
        return digits.strip_suffix('-')?.parse().ok();
    }
    let digits = prefix.strip_prefix(ITEM)?.strip_prefix(['0', '1'])?;
    let bits = u32::from_str_radix(digits, 16).ok();
    bits.filter(|_| digits.len() == 8).map(u32::cast_signed)
}

/// Returns the first payload in Curator's frame.
pub(super) fn first_payload(item: &[u8]) -> Option<&[u8]> {
    let (length, rest) = item.strip_prefix(&[0, 1, 0, 1, 1])?.split_first_chunk()?;
    rest.get(..usize::try_from(u32::from_be_bytes(*length)).ok()?)
}

/// Returns the consumer's data in that of a claim, which may end with a unique id.
pub(super) fn consumer(claim: &[u8]) -> &[u8] {
    let (name, id) = claim.split_at(claim.len().saturating_sub(32));
    if str::from_utf8(id).is_ok_and(is_uuid) {
        name.trim_suffix(b" ")
    } else {
        claim
    }
}
