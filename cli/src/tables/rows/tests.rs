//! Files as people save them.

use clap::Parser;

use super::*;

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    file: FileArgs,
    #[command(flatten)]
    columns: ColumnArgs,
}

/// The rows as `key=value`, separated by `|`, or the error.
fn read(flags: &str, input: impl AsRef<[u8]>) -> String {
    let (Flags { file, columns }, mut rows) = (Flags::parse_from(format!("import {flags}").split_whitespace()), vec![]);
    let show = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap_or_else(|_| bytes.escape_ascii().to_string());
    let read = file.read(Path::new("in"), input.as_ref(), &columns, &mut |row| {
        rows.push(format!("{}={}", show(&row.key), show(&row.value)));
        Ok(())
    });
    read.map_or_else(|error| error.to_string(), |()| rows.join("|"))
}

const ID_NAME: &str = "--key id --value name";

#[test]
fn dialects_of_csv_give_the_same_rows() {
    let plain = "id,name\n1,Zoë €\n2,\"a,\"\"b\"\"\"\n";
    let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<_>>();
    for (flags, input) in [
        ("", plain.into()),
        ("", format!("\u{feff}{}", plain.replace('\n', "\r\n")).into()),
        ("", plain.replace('\n', "\r").trim_end().into()),
        ("", utf16(&format!("\u{feff}{plain}"), u16::to_le_bytes)),
        ("", utf16(plain, u16::to_be_bytes)),
        ("", "id;name\n1;Zoë €\n2;a,\"b\"\n".into()),
        ("", "\"id\"\t\"name\"\tx,y,z\n1\tZoë €\t\n2\ta,\"b\"\t\n".into()),
        ("", "sep=^\r\nid^name\r\n1^Zoë €\r\n2^a,\"b\"\r\n".into()),
        ("", "\n ID , Name ,,\n\n1,Zoë €\n,,\n  \n2, \"a,\"\"b\"\"\" ,,,\n\n".into()),
        ("--spaces trim", plain.replace("1,", " 1 , ").into()),
        ("--skip-lines 1", format!("People, 2026\n{plain}").into()),
        ("--columns id,name", plain.replace("id,name\n", "").into()),
        ("--encoding windows-1252", b"id,name\n1,Zo\xeb \x80\n2,\"a,\"\"b\"\"\"\n".to_vec()),
    ] {
        assert_eq!(read(&format!("{ID_NAME} {flags}"), &input), "1=Zoë €|2=a,\"b\"", "{}", input.escape_ascii());
    }
}

#[test]
fn cells_keep_their_bytes() {
    assert_eq!(read("", "key,value\r\na,\"1\r\n\n2\r\"\r\nb,\r\n"), "a=1\r\n\n2\r|b=");
    assert_eq!(read("--spaces keep", "key,value\n a,b \n"), " a=b ");
    assert_eq!(read("", "key_hex,value,value_hex\n0xFF,,\\xfe\n61,b,\n"), r"\xff=\xfe|a=b");
    assert_eq!(read("--key b --key a", "a,b,c\n007,x,1e5\n"), r#"x:007={"a":"007","b":"x","c":"1e5"}"#);
}

#[test]
fn forms_of_json_keep_every_digit() {
    let (first, second) = (r#"{"id":9007199254740993,"name":1.10}"#, r#"{"name":"\u00e9 \"}\\","id":"b"}"#);
    for input in [
        format!("{first}\n{second}\n"),
        format!("\u{feff}{first}\r\r\u{feff}{second}"),
        format!("[{first},{second}]"),
        format!("[\r\n  {},\r\n  {second}\r\n]\r\n", first.replace(',', " ,\r\n").replace(':', " : ")),
    ] {
        assert_eq!(read(ID_NAME, &input), "9007199254740993=1.10|b=é \"}\\", "{input}");
        assert_eq!(read("--key id", &input), format!("9007199254740993={first}|b={second}"));
    }
    let long = format!("[{}-1e400]", "-1.5,".repeat(40_000));
    assert_eq!(read("", format!(r#"{{"key":"a","value": {long} }}"#)), format!("a={long}"));
}

#[test]
fn bad_input_is_refused_with_its_place() {
    let cases: &[(&str, &[u8], &str)] = &[
        ("", b"key,value\ra,b\rc,Zo\xeb", "line 3, column 2 (\"value\"): the text is not UTF-8"),
        ("", b"key,value\na,\"1\n2\"\nb,\"c\nd,e\n", "line 4, column 2: the quote is not closed"),
        ("", b"key,value\na,\"b\"c\n", "line 2, column 2: text follows the closing quote"),
        ("", b"key,value\r\n\r\na,1,5\r\n", "line 3, column 3: the header has only 2 columns"),
        ("", b"key,value\na\n", "line 2, column 2 (\"value\"): the row has 1 of 2 cells"),
        ("", b"key,value\na ,b\n", "line 2, column 1 (\"key\"): \"a \" has spaces around it"),
        ("", b"key,value\n,12\n", "line 2, column 1 (\"key\"): the key is empty"),
        ("", b"key,value\na,b\n\xef\xbb\xbfkey,value\n", "line 3: the row repeats the header"),
        ("--columns key,value", b"Key,Value\na,b\n", "line 1: the row repeats the header"),
        ("--columns key,value", b"1;2,50;\n", "line 1: more than one character could separate"),
        ("", b"key,value,age\n", "line 1, column 3 (\"age\"): this column would be lost"),
        ("", b"key,value, value\n", "line 1, column 3 (\"value\"): an earlier column has the same name"),
        ("--key a", b"a,b,b\n", "line 1, column 3 (\"b\"): an earlier column has the same name"),
        ("--key a", b",a\n0,1\n", "line 2, column 1: the column has no name"),
        ("--key a", b"b,a,c;a;d\n", "line 1: more than one character could separate"),
        ("--key id", b"a;b\n", "line 1: there is no column \"id\", only \"a\", \"b\""),
        ("", b"key,value_hex\na,abc\n", "line 2, column 2 (\"value_hex\"): \"abc\" is not hexadecimal"),
        ("", b"key,value\na,\0\n", "line 2, column 3: a zero byte"),
        ("", b"\x1f\x8b\x08", "the file is compressed"),
        ("--encoding latin1", b"\xef\xbb\xbfkey", "the file starts with the byte-order mark of UTF-8"),
        ("--encoding shift_jis", b"key,value\na,\x82", "line 2, column 3: the text is not Shift_JIS"),
        ("", b"\n{\"key\":\"\xc3\xa9\",\"value\":\"\xe9\"}", "line 2, column 21: the text is not UTF-8"),
        ("", b"{\"key\":1,\"value\":2\r{\"key\":2,\"value\":2}", "line 2, column 1: expected `,` or `}`"),
        ("", b"{\"key\":1,\"value\":2}\n{\"key\":2,\"val", "line 2, column 1: the object does not end"),
        ("", b"[{\"key\":1,\"value\":2},\n", "line 1, column 1: the array does not end"),
        ("", b"[[1,2]]", "line 1, column 2: expected an object"),
        ("", b"{\"key\":1, \"value\":null}", "line 1, column 11 (\"value\"): a key or a value cannot be null"),
        ("", b"{\"key\":1,\"key\":2,\"value\":3}", "line 1, column 10 (\"key\"): an earlier column"),
        ("", b"{\"key\":\"\\ud800\",\"value\":3}", "line 1, column 2 (\"key\"): the string has half"),
    ];
    for (flags, input, expected) in cases {
        let error = read(flags, input);
        assert!(error.starts_with(&format!("in: {expected}")), "{}: {error}", input.escape_ascii());
    }
}
