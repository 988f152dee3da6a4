//! Reads when certificates expire. rustls checks that date but does not reveal it, and ignores an
//! authority's.

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use rustls::pki_types::CertificateDer;

/// The Unix times at which a server's chain and its authority expire. A file of authorities may also hold
/// expired and unrelated ones, so only the issuer's latest certificate counts.
pub(super) fn of(chain: &[CertificateDer<'_>], authorities: &[CertificateDer<'_>]) -> [Option<i64>; 2] {
    let chain: Vec<Fields<'_>> = chain.iter().filter_map(|der| Fields::of(der)).collect();
    let is_issuer = |it: &Fields<'_>| chain.iter().any(|own| own.issuer == it.subject);
    let issuers = authorities.iter().filter_map(|der| Fields::of(der)).filter(is_issuer);
    [chain.iter().map(|it| it.not_after).min(), issuers.map(|it| it.not_after).max()]
}

struct Fields<'a> {
    issuer: &'a [u8],
    not_after: i64,
    subject: &'a [u8],
}

impl<'a> Fields<'a> {
    /// RFC 5280, section 4.1.
    fn of(der: &'a [u8]) -> Option<Self> {
        let signed = values(values(der).next()?).next()?;
        let has_version = signed.first() == Some(&0xa0);
        // The serial number and the signature's algorithm precede the issuer.
        let mut fields = values(signed).skip(usize::from(has_version) + 2);
        let (issuer, validity, subject) = (fields.next()?, fields.next()?, fields.next()?);
        let time = str::from_utf8(values(validity).nth(1)?).ok()?;
        let century = match time.len() {
            13 if time < "50" => "20",
            13 => "19",
            _ => "",
        };
        let time = DateTime::strptime("%Y%m%d%H%M%SZ", format!("{century}{time}")).ok()?;
        Some(Self { issuer, not_after: TimeZone::UTC.to_timestamp(time).ok()?.as_second(), subject })
    }
}

/// The contents of consecutive DER values.
fn values(mut der: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let ([_tag, first], rest) = der.split_first_chunk()?;
        let (length, rest) = match first.checked_sub(0x80) {
            None => (usize::from(*first), rest),
            Some(count) => {
                let (digits, rest) = rest.split_at_checked(count.into())?;
                (digits.iter().fold(0, |length, digit| (length << 8) | usize::from(*digit)), rest)
            }
        };
        let contents;
        (contents, der) = rest.split_at_checked(length)?;
        Some(contents)
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, date_time_ymd};

    use super::*;

    fn certificate(name: &str, until: i32) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = date_time_ymd(until, 1, 1);
        params.self_signed(&KeyPair::generate().expect("a key")).expect("a certificate").der().clone()
    }

    #[test]
    fn the_earliest_date_of_the_chain_and_the_latest_of_its_issuer_count() {
        let chain = [certificate("ours", 2100), certificate("ours", 2030)];
        let authorities = [certificate("ours", 1999), certificate("ours", 2050), certificate("other", 2200)];
        assert_eq!(of(&chain, &authorities), [Some(1_893_456_000), Some(2_524_608_000)]);
        assert_eq!(of(&[chain[0][..40].into()], &authorities), [None, None]);
    }
}
