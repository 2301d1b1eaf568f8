//! Tracks when the node's custom certificate expires. Clients reject it after that, but the node keeps running.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use rustls::pki_types::CertificateDer;
use x509_parser::parse_x509_certificate;

use crate::telemetry::CERTIFICATE_DAYS;

const DAY_S: i64 = 24 * 60 * 60;
/// The node warns when fewer days remain. Most tools renew earlier than this, so renewal has probably failed.
const WARNING_DAYS: i64 = 14;

/// When a certificate expires, as a Unix timestamp.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expiry(i64);

impl Expiry {
    /// Returns `None` if the certificate can't be parsed.
    pub(super) fn from_certificate(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, certificate) = parse_x509_certificate(certificate).ok()?;
        Some(Self(certificate.validity().not_after.timestamp()))
    }

    pub(super) fn days_left(self) -> DaysLeft {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now_s = now.unwrap_or_default().as_secs() as i64;
        DaysLeft((self.0 - now_s).div_euclid(DAY_S))
    }
}

/// Whole days until a certificate expires; negative once it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DaysLeft(i64);

impl DaysLeft {
    /// Whether expiry is far enough away not to warn.
    pub(crate) fn is_sufficient(self) -> bool {
        self.0 >= WARNING_DAYS
    }

    /// Updates the metric, and warns if expiry is near and the count has changed, which happens once a day.
    pub(super) fn report(self, reported: Option<Self>) {
        metrics::gauge!(CERTIFICATE_DAYS).set(self.0 as f64);
        if !self.is_sufficient() && reported != Some(self) {
            tracing::warn!("listen.certificate {self}");
        }
    }
}

impl fmt::Display for DaysLeft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            ..0 => write!(f, "has expired, so clients reject it")?,
            0 => write!(f, "expires today")?,
            1 => write!(f, "expires in 1 day")?,
            days => write!(f, "expires in {days} days")?,
        }
        if !self.is_sufficient() {
            write!(f, "; hint: replace the file; no restart is needed")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    /// A certificate that expires at `end`.
    fn certificate(end: SystemTime) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.not_after = end.into();
        let certificate = params.self_signed(&KeyPair::generate().unwrap());
        certificate.unwrap().into()
    }

    #[test]
    fn days_left_round_down_and_go_negative() {
        let now = SystemTime::now();
        let hours = |hours: u64| Duration::from_secs(hours * 60 * 60);
        for (end, days, is_sufficient, text) in [
            (now + hours(14 * 24 + 1), 14, true, "expires in 14 days"),
            (
                now + hours(14 * 24 - 1),
                13,
                false,
                "expires in 13 days; hint",
            ),
            (now + hours(1), 0, false, "expires today; hint"),
            (now - hours(1), -1, false, "has expired, so clients"),
        ] {
            let left = Expiry::from_certificate(&certificate(end)).unwrap();
            let left = left.days_left();
            assert_eq!((left.0, left.is_sufficient()), (days, is_sufficient));
            assert!(left.to_string().starts_with(text), "{left}");
        }
        assert!(Expiry::from_certificate(&vec![0_u8; 100].into()).is_none());
    }
}
