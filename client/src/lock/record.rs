//! The value of a lock's key: `lock1 OWNER ATTEMPT TOKEN LABEL`. It is text, so that `get` shows it.

use bytes::Bytes;

use super::Token;

/// A held lock, a claim to it, or its [reservation](super::reservation).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    /// A random number that identifies one call of `lock`.
    pub(super) owner: u64,
    /// The number of the owner's claim. No claim is sent twice, so none returns after it has expired.
    /// In a reservation, the time for which the owner has waited, in milliseconds.
    pub(super) attempt: u64,
    /// `None` in a claim or a reservation, where it is stored as 0.
    pub(super) token: Option<Token>,
    pub(super) label: String,
}

impl Record {
    pub(super) fn encode(&self) -> Bytes {
        let token = self.token.unwrap_or(Token(0));
        format!(
            "lock1 {} {} {token} {}",
            self.owner, self.attempt, self.label
        )
        .into()
    }

    /// Returns `None` for any other kind of value.
    pub(super) fn decode(value: &[u8]) -> Option<Record> {
        let text = str::from_utf8(value.strip_prefix(b"lock1 ")?).ok()?;
        let mut fields = text.splitn(4, ' ');
        let mut number = || fields.next()?.parse().ok();
        Some(Record {
            owner: number()?,
            attempt: number()?,
            token: Some(Token(number()?)).filter(|it| it.0 != 0),
            label: fields.next()?.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_format_keeps_any_label() {
        for (token, label, stored) in [
            (None, "", "lock1 7 2 0 "),
            (Some(Token(9)), " é\n1", "lock1 7 2 9  é\n1"),
        ] {
            let record = Record {
                owner: 7,
                attempt: 2,
                token,
                label: label.to_owned(),
            };
            assert_eq!(record.encode(), stored);
            assert_eq!(Record::decode(stored.as_bytes()), Some(record));
        }
        for other in ["", "lock1 7 2 9", "lock2 7 2 9 a", "lock1 is a word too"] {
            assert_eq!(Record::decode(other.as_bytes()), None);
        }
    }
}
