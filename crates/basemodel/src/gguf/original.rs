//! Finds the model on the hub that a GGUF file was converted from.

use super::Metadata;

/// Its `org/name`, if the metadata contains it.
///
/// `general.base_model.0` is the model that this one is based on. For most files that is the model before fine-tuning,
/// with other weights. It is the same model only if both names are equal, as in a converted copy.
pub(crate) fn original(metadata: &Metadata) -> Option<String> {
    let text = |key| metadata.text(key).ok().flatten();
    let name = text("general.base_model.0.repo_url")?.strip_prefix("https://huggingface.co/")?.trim_end_matches('/');
    let (organization, model) = name.split_once('/')?;
    let same = !organization.is_empty() && letters(model) == letters(text("general.name")?);
    (same && !letters(model).is_empty() && !model.contains('/')).then(|| name.to_owned())
}

/// The letters and digits of a name: converters write `Some Model 7B` for `some-model-7b`.
fn letters(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use super::super::metadata::Value;
    use super::*;
    use std::path::Path;

    fn original_of(name: &str, repository: &str) -> Option<String> {
        let values = [("general.name", name), ("general.base_model.0.repo_url", repository)];
        let values = values.map(|(key, text)| (key.to_owned(), Value::String(text.to_owned())));
        original(&Metadata::new(Path::new("a.gguf"), values.into()))
    }

    #[test]
    fn a_conversion_names_its_original_and_a_fine_tuned_model_not_the_one_before() {
        // Values that gguf 0.19 writes for a copy of the instruct model, and for that model itself.
        let instruct = "https://huggingface.co/HuggingFaceTB/SmolLM2-135M-Instruct";
        let expected = Some("HuggingFaceTB/SmolLM2-135M-Instruct".to_owned());
        assert_eq!(original_of("SmolLM2 135M Instruct", instruct), expected);
        assert_eq!(original_of("Smollm2 135M Instruct", &format!("{instruct}/")), expected);
        assert_eq!(original_of("SmolLM2 135M Instruct", "https://huggingface.co/HuggingFaceTB/SmolLM2-135M"), None);
    }

    #[test]
    fn what_is_no_name_on_the_hub_is_none() {
        for repository in ["", "https://example.com/a/m", "https://huggingface.co/m", "https://huggingface.co/a/b/m"] {
            assert_eq!(original_of("m", repository), None, "{repository}");
        }
        assert_eq!(original_of("", "https://huggingface.co/a/"), None);
        let no_text = [("general.name".to_owned(), Value::Bool(true))];
        assert_eq!(original(&Metadata::new(Path::new("a.gguf"), no_text.into())), None);
    }
}
