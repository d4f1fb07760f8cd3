//! CSV and TSV as databases and spreadsheets write them.

use super::{auto, read_named, texts};
use ballast_data::Place;
use ballast_data::row::Role::{Assistant, System, User};
use ballast_data::row::Row;

fn table(name: &str, text: &str) -> Vec<Row> {
    read_named(name, text.as_bytes(), auto()).unwrap_or_else(|error| panic!("{text}: {error}")).0
}

fn refusal(name: &str, text: &str) -> String {
    let error = read_named(name, text.as_bytes(), auto()).unwrap_err().to_string();
    error[error.find(name).unwrap()..].to_owned()
}

#[test]
fn one_table_has_many_spellings() {
    let plain = "prompt,completion\n\"a, b\",c\nd,\"e \"\"f\"\"\"\n";
    for (name, text) in [
        ("a.csv", plain.to_owned()),
        ("a.csv", format!("\u{FEFF}{}", plain.replace('\n', "\r\n"))),
        ("a.csv", "prompt;completion\na, b;c\nd;\"e \"\"f\"\"\"\n".into()),
        ("a.csv", "sep=;\nPrompt;Completion\na, b;c\nd;\"e \"\"f\"\"\"\n".into()),
        ("a.csv", "My questions;;\n;;\nprompt;completion;\na, b;c;\n;;\nd;\"e \"\"f\"\"\";\n".into()),
        ("a.tsv", "prompt\tcompletion\na, b\tc\nd\t\"e \"\"f\"\"\"\n".into()),
        ("a.csv", "prompt, completion\n\"a, b\", c\nd, e \"f\"\n".into()),
        ("a.csv", "prompt\tcompletion\na, b\tc\nd\t\"e \"\"f\"\"\"\n".into()),
        // With the number of each row, as pandas writes it.
        ("a.csv", ",prompt,completion\n0,\"a, b\",c\n1,d,\"e \"\"f\"\"\"\n".into()),
    ] {
        let rows = table(name, &text);
        let read: Vec<_> = rows.iter().map(texts).collect();
        assert_eq!(read, [[(User, "a, b"), (Assistant, "c")], [(User, "d"), (Assistant, "e \"f\"")]], "{text}");
    }
}

#[test]
fn empty_cells_say_nothing() {
    let rows = table("a.csv", "system,instruction,input,output\n,i,,o\ns,i,n,o\n");
    assert_eq!(texts(&rows[0]), [(User, "i"), (Assistant, "o")]);
    assert_eq!(texts(&rows[1]), [(System, "s"), (User, "i\nn"), (Assistant, "o")]);
    // Excel leaves out empty cells at the end.
    assert_eq!(texts(&table("a.csv", "instruction,output,input\ni,o\n")[0]), [(User, "i"), (Assistant, "o")]);
    assert_eq!(
        refusal("a.csv", "prompt,completion\np,\n"),
        "a.csv, line 2: field `completion` is null or an empty cell"
    );
}

#[test]
fn messages_name_the_columns_as_the_file_does() {
    let unknown = refusal("a.csv", "Ticket,Reply Text\nt,r\n");
    assert!(unknown.contains("the fields `Ticket`, `Reply Text`"), "{unknown}");
    let empty = refusal("a.csv", "Prompt,COMPLETION\np,\n");
    assert_eq!(empty, "a.csv, line 2: field `COMPLETION` is null or an empty cell");
    let several = refusal("a.csv", "Question,Answer,Response\nq,a,r\n");
    assert!(several.contains("the fields `Response` and `Answer`"), "{several}");
}

#[test]
fn rows_are_named_by_their_lines() {
    let text = "title\n\nprompt,completion\n\"a\nb\",c\n\n\nd,e";
    for text in [text.to_owned(), format!("{text}\n"), text.replace('\n', "\r\n"), text.replace('\n', "\r")] {
        let rows = table("a.csv", &text);
        assert_eq!(
            rows.iter().map(|row| row.origin.place).collect::<Vec<_>>(),
            [Place::Line(4), Place::Line(8)],
            "{text:?}"
        );
        assert_eq!(texts(&rows[0]), [(User, "a\nb"), (Assistant, "c")]);
    }
}

#[test]
fn tables_that_cannot_be_read_are_refused() {
    let header = "prompt,completion\n";
    let error = refusal("a.csv", &format!("{header}a,b, c\n"));
    assert_eq!(
        error,
        "a.csv, line 2: the row has 3 cells, the header 2; a text with a separator or a line break stands in quotes"
    );
    assert_eq!(refusal("a.csv", &format!("{header}a\n")), "a.csv, line 2: field `completion` is null or an empty cell");
    let error = refusal("a.csv", "\nask;tell\na;b\n");
    assert!(error.starts_with("a.csv, line 2: cannot tell") && error.contains("the fields `ask`, `tell`"), "{error}");
    assert!(error.ends_with("(the first line of a table names its columns)"), "{error}");
    assert!(refusal("a.csv", "prompt, completion\na, \"b\"\n").contains("a space stands before the quote"));
    assert!(refusal("a.csv", "prompt,completion,prompt\na,b,c\n").contains("two columns are named `prompt`"));
    let latin = [header.as_bytes(), b"caf\xE9,b\n"].concat();
    let error = read_named("a.csv", &latin, auto()).unwrap_err().to_string();
    assert!(error.ends_with("line 2: field `prompt` is not valid UTF-8: save the file as UTF-8"), "{error}");
}

#[test]
fn cells_may_hold_lists_as_text() {
    let rows = table(
        "a.csv",
        "messages\n\"[{\"\"role\"\": \"\"user\"\", \"\"content\"\": \"\"u\"\"}, {\"\"role\"\": \"\"assistant\"\", \"\"content\"\": \"\"a\"\"}]\"\n",
    );
    assert_eq!(texts(&rows[0]), [(User, "u"), (Assistant, "a")]);
}

#[test]
fn a_quote_that_never_ends_takes_no_more_memory_than_a_row_may() {
    let text = format!("prompt,completion\n\"a,b\n{}", "c,d\n".repeat(20 << 20));
    let error = refusal("a.csv", &text);
    assert!(error.contains("it is longer than 64 MiB"), "{error}");
}
