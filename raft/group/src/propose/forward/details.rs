//! The details of rejections travel beside the result, because the encoding of outcomes has no room for them.

use snakepit_machine::{Answer, Details, Reason, Rejection};

use crate::ProposeError;
use crate::propose::queue::BatchResult;

/// The details of all rejections in a result.
pub(super) fn of(result: &mut BatchResult) -> Vec<String> {
    if let Err(ProposeError::TooLarge(_)) = result {
        let details = Details {
            reason: Some(Reason::TooLarge),
            ..Details::default()
        };
        return vec![details.encode()];
    }
    let all = rejections(result).into_iter().map(|it| it.known_details);
    all.map(|details| details.map(Details::encode).unwrap_or_default())
        .collect()
}

/// Give the rejections in a result their details back. Leaders of earlier releases send none.
pub(super) fn restore(mut result: BatchResult, details: &[String]) -> BatchResult {
    let mut details = details.iter();
    for rejection in rejections(&mut result) {
        rejection.known_details = details.next().and_then(|text| Details::decode(text));
    }
    result.map_err(|error| match error {
        // The protocol has one case for both errors.
        ProposeError::Exhausted(refused) if refused.details().reason == Some(Reason::TooLarge) => {
            ProposeError::TooLarge(refused.message)
        }
        error => error,
    })
}

fn rejections(result: &mut BatchResult) -> Vec<&mut Rejection> {
    let mut found = Vec::new();
    match result {
        Ok((_, outcomes)) => {
            for outcome in outcomes {
                match outcome {
                    Err(rejection) => found.push(rejection),
                    Ok(Answer::VariablesSet { refused, .. }) => found.extend(refused.values_mut()),
                    Ok(_) => {}
                }
            }
        }
        Err(ProposeError::Exhausted(rejection)) => found.push(rejection),
        Err(_) => {}
    }
    found
}
