//! Reads `config.json`: finds the family, and gives it the keys that most families share.

mod fields;
mod rotary;

pub(crate) use fields::Fields;
pub(crate) use rotary::rotary;

use crate::architecture::check_layer_count;
use crate::{Activation, Architecture, Error, Family, Hyperparameters, Norms, Rotary};
use serde_json::{Map, Value, json};
use std::ops::Deref;
use std::path::Path;

/// The object that describes the decoder of a multimodal model.
pub(crate) const TEXT_CONFIG: &str = "text_config";
const TIED: &str = "tie_word_embeddings";

/// Reads and validates the configuration. Errors name `file`.
pub(crate) fn parse(config: &Map<String, Value>, file: &Path) -> Result<Architecture, Error> {
    let outer = Fields::new(file, config);
    let named = outer.text("model_type")?.ok_or_else(|| outer.missing("model_type"))?;
    let family = Family::named(named).ok_or_else(|| Error::model_type(file, named, Family::names()))?;
    let outer = outer.with_defaults((family.defaults)());
    refuse_classes(&outer, family)?;
    refuse_variants(&outer)?;
    // In a multimodal model the outer value decides, and transformers takes its `null` for false.
    let tied_embeddings = outer.flag(TIED)? && !(family.nesting.is_some() && outer.is_null(TIED));
    let fields = match &family.nesting {
        None => outer,
        Some(nesting) => {
            let text = outer.object(TEXT_CONFIG)?.ok_or_else(|| outer.missing(TEXT_CONFIG))?;
            if let Some(other) = text.text("model_type")?.filter(|named| *named != nesting.text_type) {
                return Err(text.unsupported(format!("{} with a decoder of type {}", family.name, json!(other))));
            }
            refuse_variants(&text)?;
            text.with_defaults((family.defaults)())
        }
    };
    (family.describe)(&Config { family, fields, tied_embeddings })?.checked(file)
}

/// Refuses models with another head than that of a language model.
fn refuse_classes(fields: &Fields<'_>, family: &Family) -> Result<(), Error> {
    let classes = fields.value("architectures").and_then(Value::as_array).into_iter().flatten();
    let generates = |class: &str| class == family.class || family.nesting.is_none() && class.ends_with("ForCausalLM");
    match classes.filter_map(Value::as_str).find(|class| !generates(class)) {
        Some(class) => Err(fields.unsupported(format!("the model class {class}"))),
        None => Ok(()),
    }
}

/// Refuses options that change the meaning of the tensors.
fn refuse_variants(fields: &Fields<'_>) -> Result<(), Error> {
    if fields.value("quantization_config").is_some() {
        return Err(fields.unsupported("quantization_config (a quantized checkpoint)"));
    }
    if fields.flag("use_bidirectional_attention")? {
        return Err(fields.unsupported("use_bidirectional_attention"));
    }
    rotary::refuse_partial(fields)
}

/// The fields that describe a decoder, with the defaults of its family.
pub(crate) struct Config<'a> {
    pub(crate) family: &'static Family,
    fields: Fields<'a>,
    tied_embeddings: bool,
}

impl<'a> Deref for Config<'a> {
    type Target = Fields<'a>;

    fn deref(&self) -> &Fields<'a> {
        &self.fields
    }
}

impl Config<'_> {
    /// A LLaMA without biases or windows, with the sizes, activation and rotary frequencies of the configuration.
    pub(crate) fn hyperparameters(&self) -> Result<Hyperparameters, Error> {
        self.hyperparameters_with(self.activation()?, self.rotary()?)
    }

    /// The same for a family that reads these two in its own way.
    pub(crate) fn hyperparameters_with(
        &self,
        activation: Activation,
        rotary: Rotary,
    ) -> Result<Hyperparameters, Error> {
        let (hidden_size, heads) = (self.required_size("hidden_size")?, self.required_size("num_attention_heads")?);
        let kv_heads = self.size("num_key_value_heads")?.filter(|_| !self.is_null("num_key_value_heads"));
        Ok(Hyperparameters {
            family: self.family,
            hidden_size,
            intermediate_size: self.required_size("intermediate_size")?,
            layers: check_layer_count(self.required_size("num_hidden_layers")?, self.file)?,
            heads,
            kv_heads: kv_heads.unwrap_or(heads),
            head_dim: self.head_dim(hidden_size, heads)?,
            vocab_size: self.required_size("vocab_size")?,
            max_positions: self.required_size("max_position_embeddings")?,
            norm_epsilon: self.required_number("rms_norm_eps")? as f32,
            norm_unit_offset: false,
            norms: Norms::Before,
            qk_norm: None,
            rotary,
            sliding_window: None,
            activation,
            embedding_scale: 1.0,
            qkv_bias: false,
            output_bias: false,
            mlp_bias: false,
            tied_embeddings: self.tied_embeddings,
        })
    }

    fn head_dim(&self, hidden_size: usize, heads: usize) -> Result<usize, Error> {
        if let Some(given) = self.size("head_dim")? {
            return Ok(given);
        }
        if heads == 0 || !hidden_size.is_multiple_of(heads) {
            let what = format!("hidden_size {hidden_size} is not a multiple of num_attention_heads {heads}");
            return Err(Error::malformed(self.file, what));
        }
        Ok(hidden_size / heads)
    }

    /// The activation of the MLP.
    pub(crate) fn activation(&self) -> Result<Activation, Error> {
        match self.text("hidden_activation")?.or(self.text("hidden_act")?).unwrap_or("silu") {
            "silu" => Ok(Activation::Silu),
            "gelu_pytorch_tanh" => Ok(Activation::GeluTanh),
            other => Err(self.unsupported(format!("hidden_act {other}"))),
        }
    }

    /// Which layers have a sliding window, if `layer_types` says so.
    pub(crate) fn sliding_layers(&self, layers: usize) -> Result<Option<Vec<bool>>, Error> {
        self.refuse_layer_types_but(&["full_attention", "sliding_attention"])?;
        self.by_layer("layer_types", layers, "a type", |kind| Some(kind.as_str()? == "sliding_attention"))
    }

    /// The size of the window of those layers.
    pub(crate) fn window(&self) -> Result<usize, Error> {
        self.size("sliding_window")?
            .filter(|_| !self.is_null("sliding_window"))
            .ok_or_else(|| self.missing("sliding_window"))
    }

    /// For a family whose layers are all of one type: refuses a `layer_types` that says otherwise.
    pub(crate) fn refuse_layer_types(&self) -> Result<(), Error> {
        self.refuse_layer_types_but(&["full_attention"])
    }

    /// For a family without sliding windows: refuses the keys that ask for them.
    pub(crate) fn refuse_windows(&self) -> Result<(), Error> {
        self.refuse_layer_types()?;
        if self.flag("use_sliding_window")? { Err(self.unsupported("use_sliding_window")) } else { Ok(()) }
    }

    fn refuse_layer_types_but(&self, known: &[&str]) -> Result<(), Error> {
        let kinds = self.value("layer_types").and_then(Value::as_array).into_iter().flatten();
        match kinds.filter_map(Value::as_str).find(|kind| !known.contains(kind)) {
            Some(kind) => Err(self.unsupported(format!("layer_types with {kind}"))),
            None => Ok(()),
        }
    }
}
