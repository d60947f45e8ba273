//! Keeps the clouds' secrets out of messages (P6). A library's error may quote a setting or a signed
//! URL, and a server's may repeat a request.

use std::collections::BTreeMap;

use super::GOOGLE_KEY_FILE_VARS;
use crate::Error;

/// The parts of names that mark a variable's value as secret.
const SECRET_NAMES: [&str; 4] = ["SECRET", "TOKEN", "_KEY", "PASSWORD"];

/// The length from which a part of a secret is hidden on its own.
const PART_BYTES_MIN: usize = 8;

/// Refuses a variable with `prefix` that should name a file, but may hold that file's contents.
pub(super) fn check_files(variables: &BTreeMap<String, String>, prefix: &str) -> Result<(), Error> {
    let names_file = |name: &str| {
        GOOGLE_KEY_FILE_VARS.contains(&name)
            || name == "GOOGLE_SERVICE_ACCOUNT_PATH"
            || name.ends_with("_TOKEN_FILE")
    };
    for (name, path) in variables {
        if name.starts_with(prefix)
            && names_file(name)
            && let Err(error) = std::fs::metadata(path)
        {
            return Err(Error::Refused(format!(
                "the file that {name} names: {error}"
            )));
        }
    }
    Ok(())
}

/// Replaces each secret in a text by its variable's name. Escaping changes only the punctuation of a
/// secret, so its longer alphanumeric parts are replaced too.
pub(super) fn hide(variables: &BTreeMap<String, String>, mut text: String) -> String {
    let is_secret = |name: &str| {
        super::is_cloud_variable(name)
            && SECRET_NAMES.iter().any(|it| name.contains(it))
            && !name.ends_with("_FILE")
    };
    for (name, value) in variables.iter().filter(|(name, _)| is_secret(name)) {
        let parts = value.split(|it: char| !it.is_ascii_alphanumeric());
        for part in [value.as_str()].into_iter().chain(parts) {
            if part.len() >= PART_BYTES_MIN {
                text = text.replace(part, &format!("${name}"));
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variable(name: &str, value: &str) -> BTreeMap<String, String> {
        [(name.to_owned(), value.to_owned())].into()
    }

    #[test]
    fn a_secret_is_hidden_also_when_it_is_escaped() {
        let sas = variable("AZURE_STORAGE_SAS_KEY", "sv=2024&sig=MarkedOne+MarkedTwo=");
        let text = "GET /a?sig=MarkedOne%2BMarkedTwo%3D&sv=2024 failed".to_owned();
        assert!(!hide(&sas, text).contains("Marked"));

        let token = variable("AWS_SESSION_TOKEN", "ab-cd-ef-gh");
        let hidden = hide(&token, "the token ab-cd-ef-gh has expired".to_owned());
        assert_eq!(hidden, "the token $AWS_SESSION_TOKEN has expired");

        let region = variable("AWS_REGION", "eu-central-1");
        assert_eq!(hide(&region, "eu-central-1".to_owned()), "eu-central-1");
    }

    #[test]
    fn the_contents_of_a_key_file_in_place_of_its_name_are_not_shown() {
        let variables = variable(
            "GOOGLE_APPLICATION_CREDENTIALS",
            r#"{"private_key": "Marked"}"#,
        );
        let error = check_files(&variables, "GOOGLE_").expect_err("no such file");
        assert!(!error.to_string().contains("Marked"), "{error}");
        assert_eq!(check_files(&variables, "AWS_"), Ok(()));
    }
}
