//! Classification of responses.

use super::ask::Ask;
use super::convert;
use crate::retry::Failure;

/// Returns the response if it has no error, or else the attempt's failure.
///
/// The region error takes precedence. A store reports an undetermined write in both fields, because
/// other clients show the error string to their users, and the string alone would look like a
/// definite rejection (K1). The string decides only if the region error has no recognized kind. A
/// conflict with the stored value also takes precedence over the string.
pub fn verdict<A: Ask>(mut response: A::Response) -> Result<A::Response, Failure> {
    check_response::<A>(&mut response)?;
    Ok(response)
}

/// Like [`verdict`], without moving the response.
pub(crate) fn check_response<A: Ask>(response: &mut A::Response) -> Result<(), Failure> {
    let refusal = A::refusal(response);
    let failure = A::region_error(response).map(convert::failure);
    if let (None, Some(conflict)) = (&failure, A::conflict(response)) {
        return Err(Failure::Conflict(conflict));
    }
    match (failure, refusal) {
        (None, None) => Ok(()),
        (None | Some(Failure::NotNow { .. }), Some(message)) => Err(Failure::Refused { message }),
        (Some(failure), _) => Err(failure),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tinykv_proto::{errorpb, kvrpcpb};

    use super::*;

    fn told(region_error: Option<errorpb::Error>, text: &str) -> Option<Failure> {
        let response = kvrpcpb::RawPutResponse {
            region_error,
            error: text.to_owned(),
        };
        verdict::<kvrpcpb::RawPutRequest>(response).err()
    }

    #[test]
    fn an_undetermined_result_with_an_error_text_is_not_a_refusal() {
        let doubt = errorpb::Error {
            message: "perhaps".to_owned(),
            undetermined_result: Some(errorpb::UndeterminedResult {
                message: "perhaps".to_owned(),
            }),
            ..errorpb::Error::default()
        };
        let failure = told(Some(doubt), "perhaps").expect("no success");
        assert_matches!(failure, Failure::Undetermined { .. });
        assert!(!failure.proves_not_applied());
    }

    #[test]
    fn an_error_text_is_a_refusal_unless_the_region_error_is_typed() {
        let refused = Some(Failure::Refused {
            message: "too long".to_owned(),
        });
        let unnamed = errorpb::Error {
            message: "too long".to_owned(),
            ..errorpb::Error::default()
        };
        assert_eq!(told(None, ""), None);
        assert_eq!(told(None, "too long"), refused);
        assert_eq!(told(Some(unnamed.clone()), "too long"), refused);
        assert_eq!(
            told(Some(unnamed), ""),
            Some(Failure::NotNow {
                what: "too long".to_owned()
            })
        );
    }
}
