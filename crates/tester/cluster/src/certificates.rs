//! The hint for a run whose date is outside the validity of a certificate.

use jiff::Timestamp;

/// Whether a program's output has such a complaint by OpenSSL, Go, Java, Node.js or rustls.
pub(crate) fn has_complaint(output: &[u8]) -> bool {
    COMPLAINTS.iter().any(|text| memchr::memmem::find(output, text.as_bytes()).is_some())
}

pub(crate) fn hint(host: &str, epoch_ns: u64) -> String {
    let start = Timestamp::from_nanosecond(epoch_ns.into()).expect("any such number is before the year 9999");
    format!(
        "A program on {host} has found a certificate not yet valid, or expired. The hosts' calendar starts on \
         {}. Pass --date with a day after the certificate was issued.",
        start.strftime("%Y-%m-%d")
    )
}

const COMPLAINTS: [&str; 7] = [
    "certificate is not yet valid",
    "certificate has expired",
    "certificate not valid yet",
    "certificate expired",
    "CertificateNotYetValid",
    "CertificateExpired",
    "NotValidYet",
];
