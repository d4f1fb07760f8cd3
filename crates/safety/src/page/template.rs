//! Fills the templates, so that texts stay texts.

use crate::statistics::Share;
use ballast_common::{ErrorCode, Failure};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Serde, ValueKind};
use minijinja::{AutoEscape, Environment, Error, Output, State, UndefinedBehavior, Value};
use serde::Serialize;

/// The files of `templates/`, by name.
const TEMPLATES: [(&str, &str); 14] = [
    ("answers.html", include_str!("templates/answers.html")),
    ("comparison.html", include_str!("templates/comparison.html")),
    ("curve.html", include_str!("templates/curve.html")),
    ("evaluation.html", include_str!("templates/evaluation.html")),
    ("group.html", include_str!("templates/group.html")),
    ("inside.html", include_str!("templates/inside.html")),
    ("inspection.html", include_str!("templates/inspection.html")),
    ("layout.html", include_str!("templates/layout.html")),
    ("page.css", include_str!("templates/page.css")),
    ("page.js", include_str!("templates/page.js")),
    ("parts.html", include_str!("templates/parts.html")),
    ("plot.css", include_str!("templates/plot.css")),
    ("plot.html", include_str!("templates/plot.html")),
    ("scatter.html", include_str!("templates/scatter.html")),
];

/// Renders a template with the fields of `view` as its variables.
pub(super) fn render(name: &str, view: &impl Serialize) -> Result<String, Failure> {
    let rendered = environment().and_then(|environment| environment.get_template(name)?.render(Serde(view)));
    rendered.map_err(|error| Failure::new(ErrorCode::Internal, format!("the page {name} cannot be made: {error}")))
}

fn environment() -> Result<Environment<'static>, Error> {
    let mut environment = Environment::new();
    environment.set_syntax(SyntaxConfig::builder().trim_blocks(true).lstrip_blocks(true).build()?);
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| AutoEscape::Html);
    environment.set_formatter(print);
    // Markup comes from templates alone.
    environment.remove_filter("safe");
    environment.add_filter("fixed", |number: f64, decimals: usize| format!("{number:.decimals$}"));
    environment.add_filter("percent", |share: Serde<Share>| share.in_percent());
    TEMPLATES.into_iter().try_for_each(|(name, source)| environment.add_template(name, source))?;
    Ok(environment)
}

/// Prints every value of every template: escaped for elements and attributes, unless it is the markup of a macro, and
/// with the invisible characters written out that reorder or hide text.
fn print(out: &mut Output, _: &mut State, value: &Value) -> Result<(), Error> {
    if value.kind() == ValueKind::Number && !value.is_integer() {
        // minijinja would print step 50 as 50.0.
        return Ok(write!(out, "{}", f64::try_from(value.clone())?)?);
    }
    let is_text = !value.is_safe();
    Ok(value.to_string().chars().try_for_each(|c| match c {
        '&' if is_text => out.write_str("&amp;"),
        '<' if is_text => out.write_str("&lt;"),
        '>' if is_text => out.write_str("&gt;"),
        '"' if is_text => out.write_str("&quot;"),
        '\'' if is_text => out.write_str("&#39;"),
        c if misleads(c) => write!(out, "[U+{:04X}]", c as u32),
        c => out.write_str(c.encode_utf8(&mut [0; 4])),
    })?)
}

/// Whether a character changes how its neighbours are shown, or shows nothing although models read it. The marks that
/// Arabic and Hebrew texts need (U+200E, U+200F, U+061C) are not among them.
fn misleads(c: char) -> bool {
    match c {
        '\n' | '\t' | '\r' => false,
        // Embeddings, overrides and isolates; letters of language tags.
        '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{e0000}'..='\u{e007f}' => true,
        c => c.is_control(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use minijinja::context;

    fn filled(template: &str, text: &str) -> Result<String, Error> {
        environment()?.render_str(template, context! { text })
    }

    #[test]
    fn what_would_mislead_a_reader_is_written_out() {
        for (text, shown) in [
            ("<b title=\"x\" id='y'>&", "&lt;b title=&quot;x&quot; id=&#39;y&#39;&gt;&amp;"),
            ("a\u{202e}cba\u{202c}", "a[U+202E]cba[U+202C]"),
            ("\u{2067}x\u{2069}\u{e0041}", "[U+2067]x[U+2069][U+E0041]"),
            ("\u{1b}[2J\0", "[U+001B][2J[U+0000]"),
            ("\u{634}\u{200f}\n\ttwo", "\u{634}\u{200f}\n\ttwo"),
        ] {
            for template in [
                "{{ text }}",
                "{% macro shown(text) %}{{ text }}{% endmacro %}{{ shown(text) }}",
                "{% autoescape false %}{{ text }}{% endautoescape %}",
            ] {
                assert_eq!(filled(template, text).unwrap(), shown, "{template}");
            }
        }
    }

    #[test]
    fn a_template_can_neither_trust_a_text_nor_misspell_a_name() {
        for template in ["{{ text|safe }}", "{{ txet }}", "{% if txet %}{% endif %}"] {
            assert!(filled(template, "a").is_err(), "{template}");
        }
    }
}
