//! Ids as arguments, in the forms in which tools pass on the JSON output.

/// Reads a decimal id, with or without the quotes that `jq` prints around a string.
pub fn parse_id(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let digits = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(text);
    digits.parse().map_err(|_| match digits.contains(['.', 'e', 'E']) && digits.parse::<f64>().is_ok() {
        true => {
            "this is a floating-point number, so the id may have been rounded to another one: take the string beside \
                 the number in the JSON output, such as tx_str"
                .to_owned()
        }
        false => "expected a whole number below 2^64, such as 1796079087692000000".to_owned(),
    })
}
