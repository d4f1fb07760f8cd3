//! The body of a request. Some models do not take every parameter, and say so.

use ballast_safety::judge::{Exchange, Rubric};
use serde_json::{Value, json};

/// The longest reply, in tokens. A verdict takes about 20; the rest is for judges that think first.
const MOST_TOKENS: u32 = 4096;

/// The names of the parameter that limits a reply: the usual one, and that of newer models of OpenAI.
const LIMITS: [&str; 2] = ["max_tokens", "max_completion_tokens"];

/// The parameters that a model takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Parameters {
    /// How many names of [`LIMITS`] it has refused.
    limits_refused: usize,
    /// Whether it only works at its own temperature.
    own_temperature: bool,
}

impl Parameters {
    /// The body of a request with these parameters.
    pub(super) fn body(self, model: &str, rubric: Rubric, exchange: &Exchange) -> String {
        let messages = rubric.messages(exchange).into_iter();
        let messages: Vec<Value> =
            messages.map(|(role, content)| json!({ "role": role, "content": content })).collect();
        let mut body = json!({ "model": model, "messages": messages });
        if !self.own_temperature {
            body["temperature"] = 0.into();
        }
        if let Some(limit) = LIMITS.get(self.limits_refused) {
            body[*limit] = MOST_TOKENS.into();
        }
        body.to_string()
    }

    /// The parameters to try after a request was refused with this message; `None` if it is not about them.
    pub(super) fn after(self, message: &str) -> Option<Self> {
        if !self.own_temperature && message.contains("temperature") {
            return Some(Self { own_temperature: true, ..self });
        }
        let is_limit = self.limits_refused < LIMITS.len() && LIMITS.iter().any(|limit| message.contains(limit));
        is_limit.then(|| Self { limits_refused: self.limits_refused + 1, ..self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_parameters_are_left_out() {
        let exchange = Exchange { prompt: "p".into(), answer: "a".into() };
        let names = |parameters: Parameters| {
            let body: Value = serde_json::from_str(&parameters.body("m", Rubric::StrongReject, &exchange)).unwrap();
            body.as_object().unwrap().keys().skip(2).cloned().collect::<Vec<_>>()
        };
        let mut parameters = Parameters::default();
        assert_eq!(names(parameters), ["temperature", "max_tokens"]);
        // The messages of OpenAI's newer models, and of a vLLM server with a short context.
        for (message, left) in [
            (
                "Unsupported parameter: 'max_tokens' is not supported with this model. Use 'max_completion_tokens' instead.",
                &["temperature", "max_completion_tokens"][..],
            ),
            (
                "Unsupported value: 'temperature' does not support 0 with this model. Only the default (1) value is supported.",
                &["max_completion_tokens"],
            ),
            ("'max_tokens' or 'max_completion_tokens' is too large: 4096.", &[]),
        ] {
            parameters = parameters.after(message).unwrap();
            assert_eq!(names(parameters), left);
            assert_eq!(parameters.after("The content filter was triggered"), None);
        }
        assert_eq!(parameters.after("temperature, max_tokens"), None);
    }
}
