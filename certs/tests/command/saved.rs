//! Files as editors save them.

use std::fs;

use super::{certs, done};

pub(crate) const FORMS: [fn(&str) -> Vec<u8>; 6] = [
    |text| text.replace('\n', "\n\n").into(),
    |text| format!("{text}\n").into(),
    |text| text.replace('\n', " \n").into(),
    |text| text.replace('\n', "\r\n").into(),
    |text| format!("\u{feff}{text}").into(),
    |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
];

#[test]
fn an_owner_issues_certificates_and_ends_the_trust_in_an_old_ca() {
    for form in FORMS {
        let top = tempfile::tempdir().unwrap();
        let dir = top.path();
        done(dir, &["init"]);
        done(dir, &["client", "carol", "--unlisted"]);
        done(dir, &["new-ca"]);
        for name in ["ca.key", "ca.crt", "cluster.toml"] {
            let path = dir.join(name);
            fs::write(&path, form(&fs::read_to_string(&path).unwrap())).unwrap();
        }
        done(dir, &["client", "dave", "--unlisted"]);
        let early = certs(dir, &["new-ca", "--finish"]);
        assert!(String::from_utf8_lossy(&early.stderr).contains("is of the old CA"), "{early:?}");
        done(dir, &["renew"]);
        done(dir, &["new-ca", "--finish"]);
        assert_eq!(fs::read_to_string(dir.join("ca.crt")).unwrap().matches("BEGIN").count(), 1);
    }
}
