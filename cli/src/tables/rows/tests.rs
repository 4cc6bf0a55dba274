//! Files as people save them.

use std::io::{Cursor, Write};

use clap::Parser;
use seriatim_core::tuple::{self, Tuple};
use seriatim_values::bytes::from_hex;
use zip::write::{SimpleFileOptions, ZipWriter};

use super::counter::DecimalMark;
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
    read_with_notes(flags, input).0
}

/// As [`read`], and the notes in one text.
fn read_with_notes(flags: &str, input: impl AsRef<[u8]>) -> (String, String) {
    let (Flags { file, columns }, mut rows) = (Flags::parse_from(format!("import {flags}").split_whitespace()), vec![]);
    let show = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap_or_else(|_| bytes.escape_ascii().to_string());
    let read = file.read(Path::new("in"), input.as_ref(), &columns, &mut |row| {
        row.refusal_as_text.map_or(Ok(()), |why| Err((columns::Part::Value, why)))?;
        rows.push(format!("{}={}", show(&row.key), show(&row.value)));
        Ok(())
    });
    read.map_or_else(|error| (error.to_string(), String::new()), |notes| (rows.join("|"), notes.join("; ")))
}

/// Each case has further flags, a file, its rows or a part of its error, and a part of its notes, which is empty if it has none.
#[track_caller]
fn assert_reads<T: AsRef<[u8]>>(cases: &[(&str, T, &str, &str)]) {
    for (flags, input, expected, note) in cases {
        let (found, notes) = read_with_notes(&format!("{ID_NAME} {flags}"), input);
        let is_right = if found.starts_with("in: ") {
            !expected.contains('=') && found.contains(expected)
        } else {
            found == *expected
        };
        let has_note = notes.contains(note) && notes.is_empty() == note.is_empty();
        assert!(is_right && has_note, "{flags} {}: {found} ({notes})", input.as_ref().escape_ascii());
    }
}

const ID_NAME: &str = "--key id --value name";

#[test]
fn tuple_keys_have_the_named_types() {
    let uuid = "00112233-4455-6677-8899-aabbccddeeff";
    let big = "9".repeat(50);
    for (types, cells, expected) in [
        ("", "alice,2026-03-31", r#"("alice", "2026-03-31")"#.to_owned()),
        ("", "Nan,", r#"("Nan", "")"#.to_owned()),
        ("text,integer", "007,007", r#"("007", 7)"#.to_owned()),
        ("int,int", &format!("-7.0,{big}"), format!("(-7, {big})")),
        ("uuid,uuid", &format!("{},{}", uuid.to_uppercase(), uuid.replace('-', "")), format!("({uuid}, {uuid})")),
        ("bytes,float", "a,2", r#"(b"a", 2.0)"#.to_owned()),
        ("boolean,bool", "TRUE,f", "(true, false)".to_owned()),
    ] {
        let types = if types.is_empty() { String::new() } else { format!("--key-types {types}") };
        let found = tuple_keys(&format!("--key a --key b {types}"), &format!("a,b\n{cells}\n"));
        assert_eq!(found, Ok(vec![expected]), "{cells}");
    }
    assert_eq!(tuple_keys("--key id --key-types integer", r#"{"id": 7}"#).unwrap(), ["(7,)"]);
    assert_eq!(tuple_keys("--key id --key-types bytes", "id_hex\n00ff\n").unwrap(), [r#"(b"\x00\xff",)"#]);
    assert_eq!(tuple_keys("", r#"{"key": "('a', 1, null)", "value": ""}"#).unwrap(), [r#"("a", 1, null)"#]);
}

#[test]
fn cell_that_fits_no_certain_type_is_refused() {
    let unsure = "name the type of each --key";
    for (flags, input, expected) in [
        ("--key a --key b", "a,b\nx,y\nx,7\n", r#"line 3, column 2 ("b"): "7" may be meant as text or"#),
        ("--key a", "a\n1.5\n", unsure),
        ("--key a", "a\nTrue\n", unsure),
        ("--key a", "a\n00112233-4455-6677-8899-aabbccddeeff\n", unsure),
        ("--key a", "a_hex\n6162\n", unsure),
        ("--key a", r#"{"a": [1]}"#, unsure),
        ("--key a", r#"{"a": "('x', 1)"}"#, unsure),
        ("--key a", r#"{"a": ""}"#, "the key is empty"),
        ("--key a --key-types integer", "a\n1.000\n", r#"line 2, column 1 ("a"): "1.000" is no integer"#),
        ("--key a --key-types integer", "a\n1e3\n", "is no integer"),
        ("--key a --key b --key-types text,integer", "a,b\nx,\n", r#"column 2 ("b"): "" is no integer"#),
        ("--key a --key-types integer", r#"{"a": null}"#, "cannot be null"),
        ("--key a --key-types uuid", "a\n0011-2233\n", "is no UUID"),
        ("--key a --key-types float", "a\nNaN\n", "is no float"),
        ("--key a --key-types boolean", "a\nyes\n", "is no boolean"),
        ("--key a --key-types text", "a_hex\nff\n", "is no UTF-8 text"),
        ("", "key,value\nalice,1\n", r#""alice" is no tuple"#),
    ] {
        let error = tuple_keys(flags, input).unwrap_err();
        assert!(error.contains(expected), "{input}: {error}");
    }
}

/// The keys that `--tuple` and these flags give, in their printed form.
fn tuple_keys(flags: &str, input: &str) -> Result<Vec<String>, String> {
    let Flags { file, columns } = Flags::parse_from(format!("import --tuple {flags}").split_whitespace());
    let mut keys = Vec::new();
    let read = file.read(Path::new("in"), input.as_bytes(), &columns, &mut |row| {
        keys.push(tuple::unpack::<Tuple>(&row.key).unwrap().to_string());
        Ok(())
    });
    read.map(|_| keys).map_err(|error| error.to_string())
}

#[test]
fn dialects_of_csv_give_the_same_rows() {
    let plain = "id,name\n1,Zoë €\n2,\"a,\"\"b\"\"\"\n";
    let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<_>>();
    for (flags, input) in [
        ("", plain.into()),
        ("", format!("\u{feff}{}", plain.replace('\n', "\r\n")).into()),
        ("", plain.replace('\n', "\r").trim_end().into()),
        ("", utf16(&format!("\u{feff}{plain}"), u16::to_le_bytes)),
        ("--encoding utf-16be", utf16(plain, u16::to_be_bytes)),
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
fn rows_do_not_depend_on_where_reads_end() {
    /// A pipe that gives one byte at a time.
    struct Trickle<'a>(&'a [u8]);
    impl Read for Trickle<'_> {
        fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
            self.0.by_ref().take(1).read(into)
        }
    }
    let object = r#"{"key":"é𝄞","value":[-1.5e+10,true,null,"\u00e9\""]}"#;
    let expected = format!("é𝄞={}", &object[object.find('[').unwrap()..object.len() - 1]);
    for cut in 0..object.len() {
        let padding = " ".repeat(text::CHUNK_BYTES - cut);
        assert_eq!(read("--format jsonl", format!("{padding}{object}")), expected, "cut at {cut}");
    }
    let rows = "\r\nb, \"c\"\"\r\n\" \r\n \r\nd,";
    for cut in 0..rows.len() {
        let long = "x".repeat(text::CHUNK_BYTES - "key,value\na,".len() - cut);
        assert!(read("", format!("key,value\na,{long}{rows}")) == format!("a={long}|b=c\"\r\n|d="), "cut at {cut}");
    }
    let marked = format!("\u{feff}{}", object.repeat(100));
    let utf16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
    for bytes in [marked.as_bytes(), &utf16] {
        let (Flags { file, columns }, mut keys) = (Flags::parse_from(["import"]), Vec::new());
        let read = file.read(Path::new("in"), Trickle(bytes), &columns, &mut |row| {
            keys.push(row.key.to_vec());
            Ok(())
        });
        assert_eq!((read.unwrap(), keys), (vec![], vec!["é𝄞".into(); 100]));
    }
}

#[test]
fn bad_input_is_refused_with_its_place() {
    let cases: &[(&str, &[u8], &str)] = &[
        ("", b"key,value\ra,b\rc,Zo\xeb", "line 3, column 5: the text is not UTF-8"),
        ("", b"key,value\na,\"1\n2\"\nb,\"c\nd,e\n", "line 4, column 2: the quote is not closed"),
        ("", b"key,value\na,\"b\"c\n", "line 2, column 2: text follows the closing quote"),
        ("", b"key,value\na,\"b\"c\"\n", "line 2, column 2: text follows the closing quote"),
        ("", b"key,value\na,\"b\" \"\"\n", "line 2, column 2: text follows the closing quote"),
        ("", b"key,value\na,\"b\"\"", "line 2, column 2: the quote is not closed"),
        ("", b"key,value\na,\"b\xeb\"\n", "line 2, column 5: the text is not UTF-8"),
        ("", b"key,value\r\n\r\na,1,5\r\n", "line 3, column 3: the header has only 2 columns"),
        ("", b"key,value\na\n", "line 2, column 2 (\"value\"): the row has 1 of 2 cells"),
        ("", b"key,value\na ,b\n", "line 2, column 1 (\"key\"): \"a \" has spaces around it"),
        ("", b"key,value\n,12\n", "line 2, column 1 (\"key\"): the key is empty"),
        ("", b"key,value\na,b\n\xef\xbb\xbfkey,value\n", "line 3: the row repeats the header"),
        ("", b"key,value\na,b\nValue,key\nd,c\n", "line 3: the row repeats the header"),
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
        ("", b"k\0e\0y\0", "line 1, column 2: a zero byte"),
        ("", b"\x1f\x8b\x08", "cannot unpack the file"),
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

#[test]
fn titles_and_layout_are_left_out_with_a_note() {
    assert_reads(&[
        ("", "People, 2026\n\nid;name\n1;a\n", "1=a", "the header is in line 3"),
        ("", "People,\nas of May,\nid,name\n1,a\n", "1=a", "the title from line 1"),
        (
            "",
            "1,a\nid,name\n2,b\n",
            "line 2: the header is below lines that may be rows: move it up, or use --skip-lines 1",
            "",
        ),
        ("--skip-lines 1", "1,a\nid,name\n2,b\n", "2=b", ""),
        ("", "id, name\n1, a b\n", "1=a b", "--spaces keep"),
        ("--spaces keep", "id, name\n1, a\n", "1= a", ""),
        ("", " id | name\n----+-----\n  1 | a\n(1 row)\n\n", "1=a", "line 2 (\"----+-----\") underlines"),
        ("", "| id | name |\n|----|:--|\n| 1  | a    |\n", "1=a", "underlines"),
        ("", "id,name\n-,-\n", "-=-", ""),
    ]);
}

#[test]
fn footers_are_named_and_can_be_left_out() {
    assert_reads(&[
        ("", "id,name\na,1\nb,2\nc,3\n", "a=1|b=2|c=3", ""),
        ("", "id,name\na,1\nb,2\nTotal:,3\n", "line 4 (\"Total:\") looks like a total or a note: if that", ""),
        ("--keep-totals", "id,name\na,1\nb,2\nTotal:,3\n", "a=1|b=2|Total:=3", ""),
        (
            "--skip-footer 1",
            "id,name\na,1\nTotal,1\nEnd,\n",
            "use --skip-footer 2, and otherwise use --keep-totals",
            "",
        ),
        ("", "id,name\na,12\nb,7\nc,1\nYhteensä,20\n", "use --skip-footer 1, and otherwise", ""),
        ("", "id,name\ntotal,1\ncount,2\n", "total=1|count=2", "look like totals"),
        ("", "id,name\na,12\nb,7\nYhteensä,19\n", "a=12|b=7|Yhteensä=19", "--skip-footer 1"),
        ("", "id,name\na,1\nEast total,1\nb,2\n", "a=1|East total=1|b=2", "line 3"),
        ("", "id,name\n1,a\n2,b\n\nSource,ERP\n", "1=a|2=b|Source=ERP", "--skip-footer 1"),
        ("", "id,name\n1,a\nMade in May,\nBy Bo,\n", "use --skip-footer 2, and otherwise", ""),
        ("", "id,name\r\r\n1,a\r\r\n2,b\r\r\n3,c\r\r\n", "1=a|2=b|3=c", ""),
        ("", "id,name\n1,a\n2,b\n(2 rows)\n", "1=a|2=b", "line 4 (\"(2 rows)\") counts the rows"),
        ("", "id,name\n1,a\n(2 rows)\n", "use --skip-footer 1", ""),
        ("", "id,name\n1,a\n,5\n\nEnd\n", "use --skip-footer 2", ""),
        ("--skip-footer 2", "id,name\n1,a\n,5\n\nEnd\n\n", "1=a", "the footer from line 3"),
    ]);
}

#[test]
fn quotes_in_tab_separated_text_lose_no_row() {
    let stray = "id\tname\n1\t\"a\n2\tb\n3\t12\"\n";
    assert_reads(&[
        ("", stray, "line 2, column 2: the quote joins the lines up to 4", ""),
        ("--quoting none", stray, "1=\"a|2=b|3=12\"", ""),
        ("--quoting quotes", stray, "1=a\n2\tb\n3\t12", ""),
        ("", &stray.replace('\t', ","), "line 2, column 2: the quote joins the lines up to 4", ""),
        ("--quoting quotes", &stray.replace('\t', ","), "1=a\n2,b\n3,12", ""),
        ("", "id,name\n1,\"Bo\nMain Street\nBern, CH\"\n", "1=Bo\nMain Street\nBern, CH", ""),
        ("", "id\tname\n1\t\"a\" (live)\n2\t\"b\n", "1=\"a\" (live)|2=\"b", "taken as text"),
        ("", "id\tname\n1\t\"a\"\n2\t\"b\" c\n", "use --quoting none", ""),
        ("", "id\tname\n1\t\"a\"\n", "1=a", "--quoting none"),
        ("", "id\tname\n1\t\"a\n\"\"b\"\"\"\n", "1=a\n\"b\"", ""),
        ("", "id\tname\n1\tC:\\new\n", "1=C:\\new", "--quoting backslash"),
        ("--quoting backslash --columns id,name", "1\t \"a\\tb\\n\\\\N\n", "1= \"a\tb\n\\N", ""),
        ("--quoting backslash", "id\tname\n1\t\\N\n", "cannot be null", ""),
        ("--quoting backslash", "id\tname\n1\tC:\\Users\n", "no known escape", ""),
    ]);
    assert_eq!(read("", "table,key,value\nt,a,\"1\n2,3,4\"\n"), "a=1\n2,3,4", "an export has no stray quote");
    assert_eq!(read("--key id --quoting backslash", "id\tname\n1\t\\N\n"), r#"1={"id":"1","name":null}"#);
}

#[test]
fn wrapped_array_of_json_gives_its_rows() {
    let rows = r#"[{"id":1,"name":"a"}, {"id":2,"name":"b"}]"#;
    assert_reads(&[
        ("", format!(r#"{{"data": {rows}}}"#), "1=a|2=b", "the array \"data\""),
        ("", format!(r#"{{"id":7,"links":[{{"to":1}}],"a": {{"b":{rows}}}}}"#), "1=a|2=b", "the array \"a\".\"b\""),
        ("", format!("{{\"p\":{rows}}}\n{{\"p\":{rows}}}"), "1=a|2=b|1=a|2=b", "the array"),
        ("", format!(r#"{{"old":{rows},"new":{rows}}}"#), "both \"old\" and \"new\" are arrays of rows", ""),
        ("", format!("{{\"id\":0,\"name\":0}}\n{{\"parts\":{rows}}}"), "line 2, column 1: there is no column", ""),
        ("", "{\"data\":[\n{\"id\":1,\"name\":1},\n {\"id\":2}]}".into(), "line 3, column 2: there is no column", ""),
    ]);
}

fn zipped(files: &[(&str, &str)]) -> Vec<u8> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, text) in files {
        archive.start_file(*name, SimpleFileOptions::default()).unwrap();
        archive.write_all(text.as_bytes()).unwrap();
    }
    archive.finish().unwrap().into_inner()
}

fn gzipped(bytes: &[u8]) -> Vec<u8> {
    let mut packed = Vec::new();
    flate2::read::GzEncoder::new(bytes, Default::default()).read_to_end(&mut packed).unwrap();
    packed
}

#[test]
fn compressed_files_are_read_whole_or_refused() {
    let parts = ["id,name\n1,a\n", "2,b\n"];
    let joined = |encode: &dyn Fn(&'static [u8]) -> Box<dyn Read>| {
        let mut packed = Vec::new();
        for part in parts {
            encode(part.as_bytes()).read_to_end(&mut packed).unwrap();
        }
        packed
    };
    let xz = b"fd377a585a000004e6d6b446020021010c0000008f98419c01000f69642c6e616d650a312c610a322c620a00e4eaf422d1e36f5900012810e50b6c601fb6f37d010000000004595a";
    let zstandard = b"28b52ffd045861000069642c6e616d650a312c610adec99c2428b52ffd0458210000322c620a1b891819";
    for mut packed in [
        joined(&|part| Box::new(flate2::read::GzEncoder::new(part, Default::default()))),
        joined(&|part| Box::new(bzip2::read::BzEncoder::new(part, Default::default()))),
        from_hex(xz).unwrap(),
        from_hex(zstandard).unwrap(),
    ] {
        assert_eq!(read(ID_NAME, &packed), "1=a|2=b");
        assert_reads(&[
            ("", packed.repeat(2), "line 4: the row repeats the header", ""),
            ("", [&packed[..], b"3,c\n"].concat(), "cannot unpack", ""),
            ("", gzipped(&packed), "compressed more than once", ""),
        ]);
        let last = packed.len() - 1;
        assert_reads(&[("", &packed[..last - 1], "cannot unpack", "")]);
        packed[last - 1] ^= 1;
        assert_reads(&[("", &packed, "cannot unpack", "")]);
    }
    assert_reads(&[
        ("", zipped(&[("a.csv", &parts.concat())]), "the file is a ZIP archive: unpack it", ""),
        ("", gzipped(&workbook(&["id,name\n1,a"])), "1=a", ""),
        ("--columns id,name", b"1,a".to_vec(), "1=a", ""),
    ]);
}

/// A workbook with the sheets `s0`, `s1` and so on. A row is a line, and its cells are separated by commas. A cell is text, or XML.
fn workbook(sheets: &[&str]) -> Vec<u8> {
    workbook_with(sheets, "", "")
}

/// As [`workbook`], with further XML after the rows of each sheet, and after the list of sheets.
fn workbook_with(sheets: &[&str], after_rows: &str, after_sheets: &str) -> Vec<u8> {
    let (mut parts, mut listed, mut links) = (Vec::new(), String::new(), String::new());
    let kinds = "http://schemas.openxmlformats.org/officeDocument/2006/relationships";
    for (at, sheet) in sheets.iter().enumerate() {
        let mut rows = String::new();
        for (line, cells) in (1..).zip(sheet.lines()) {
            rows += &format!("<row r='{line}'>");
            for (column, cell) in ('A'..).zip(cells.split(',')).filter(|(_, cell)| !cell.is_empty()) {
                let content =
                    if cell.ends_with('>') { cell.into() } else { format!("t='inlineStr'><is><t>{cell}</t></is>") };
                rows += &format!("<c r='{column}{line}' {content}</c>");
            }
            rows += "</row>";
        }
        parts.push((
            format!("xl/worksheets/{at}.xml"),
            format!("<worksheet><sheetData>{rows}</sheetData>{after_rows}</worksheet>"),
        ));
        listed += &format!("<sheet name='s{at}' sheetId='{at}' r:id='r{at}'/>");
        links += &format!("<Relationship Id='r{at}' Type='{kinds}/worksheet' Target='worksheets/{at}.xml'/>");
    }
    let root = format!("<Relationship Id='r' Type='{kinds}/officeDocument' Target='xl/workbook.xml'/>");
    let styles = "<styleSheet><cellXfs><xf numFmtId='0'/><xf numFmtId='14'/><xf numFmtId='46'/></cellXfs></styleSheet>";
    parts.extend([
        ("_rels/.rels".into(), format!("<Relationships>{root}</Relationships>")),
        (
            "xl/workbook.xml".into(),
            format!("<workbook xmlns:r='{kinds}'><sheets>{listed}</sheets>{after_sheets}</workbook>"),
        ),
        ("xl/_rels/workbook.xml.rels".into(), format!("<Relationships>{links}</Relationships>")),
        ("xl/styles.xml".into(), styles.into()),
    ]);
    zipped(&Vec::from_iter(parts.iter().map(|(name, text)| (name.as_str(), text.as_str()))))
}

#[test]
fn workbooks_give_the_stored_values_of_one_sheet() {
    let values = "id,name\n007,><v>12.0</v>\nb,s='1'><v>46027</v>\nc,><f>1+1</f><v>2</v>\nd";
    assert_reads(&[
        ("", workbook(&["", values]), "007=12|b=2026-01-05|c=2|d=", ""),
        ("--skip-footer 1", workbook(&["People\n\n,id,name\n,1,a\n,Total"]), "1=a", "the header is in line 3"),
        ("", workbook(&["Read me", "id,name\n1,a"]), "1=a", "only \"s1\" is read"),
        ("", workbook(&["id,name\n1,a", "id,name\n2,b"]), "choose one with --sheet", ""),
        ("--sheet s1", workbook(&["id,name\n1,a", "id,name\n2,b"]), "2=b", ""),
        (
            "",
            workbook(&["id,name\n1,><f>1+1</f>"]),
            "line 2, column 2 (\"name\"): the formula has no stored result",
            "",
        ),
        ("", workbook(&["id,name\n1,t='e'><v>#N/A</v>"]), "the cell shows an error", ""),
        ("", workbook(&["id,name\n><v>9007199254740993</v>,a"]), "may be rounded", ""),
    ]);
}

#[test]
fn sheet_gives_no_value_that_it_does_not_show() {
    let (formula, asks_for_calculation) = (["id,name\n1,><f>1+1</f><v>0</v>"], "<calcPr fullCalcOnLoad='1'/>");
    let merged =
        |cells: &str, rows| workbook_with(&[rows], &format!("<mergeCells><mergeCell ref='{cells}'/></mergeCells>"), "");
    assert_reads(&[
        ("", workbook_with(&formula, "", asks_for_calculation), "the formula has no stored result", ""),
        // Three rows of texts, and then the formula `=1+1` as a library writes it.
        (
            "--skip-lines 1 --columns id,name",
            include_bytes!("workbook/uncalculated.xls.gz").to_vec(),
            "line 5, column 2 (\"name\"): the formula has no",
            "",
        ),
        ("", workbook_with(&formula, "", "<calcPr fullCalcOnLoad='0'/>"), "1=0", ""),
        ("", workbook_with(&["id,name,x\n1,a,><f>1+1</f><v>0</v>"], "", asks_for_calculation), "1=a", ""),
        ("", workbook(&["id,name\n1,s='1'><v>0.00096527777777</v>"]), "1=00:01:23.400", ""),
        ("", workbook(&["id,name\n1,s='2'><v>-1.5</v>"]), "1=-36:00:00", ""),
        ("", workbook(&["id,name\n1,s='1'><v>-400</v>"]), "the date is before 1900", ""),
        ("", workbook(&["id,name\n1,s='1'><v>3000000</v>"]), "or after 9999", ""),
        (
            "--key shop",
            merged("A2:A3", "shop,id,name\nBern,1,a\n,2,b"),
            "line 3, column 1 (\"shop\"): the cell is a part",
            "",
        ),
        ("", merged("A2:A3", "shop,id,name\nBern,1,a\n,2,b"), "1=a|2=b", ""),
        ("", merged("B2:B3", "id,name\n1,a\n2"), "line 3, column 2 (\"name\"): the cell is a part", ""),
        ("", merged("A1:B1", "People\nid,name\n1,a"), "1=a", "the header is in line 2"),
    ]);
}

/// An OpenDocument workbook with a header, and then these rows.
fn open_document(rows: &str) -> Vec<u8> {
    let sheet = format!("<table:table table:name='a&amp;b'><r><t>id</t><t>name</t></r>{rows}</table:table>");
    let sheet = (sheet.replace("<t>", "<c office:value-type='string'><text:p>").replace("</t>", "</text:p></c>"))
        .replace("<r", "<table:table-row")
        .replace("</r>", "</table:table-row>")
        .replace("<c", "<table:table-cell")
        .replace("</c>", "</table:table-cell>");
    zipped(&[
        ("mimetype", "application/vnd.oasis.opendocument.spreadsheet"),
        ("META-INF/manifest.xml", "<manifest:manifest/>"),
        ("content.xml", &format!("<office:spreadsheet>{sheet}</office:spreadsheet>")),
    ])
}

#[test]
fn open_document_has_the_same_refusals() {
    let tall = "<c table:number-rows-spanned='2' office:value-type='float' office:value='5'/>";
    let far = "<r table:number-rows-repeated='6000'><c table:number-columns-repeated='16000'/><t>x</t></r>";
    assert_reads(&[
        ("", open_document("<r><t>1</t><t>a</t></r><r table:number-rows-repeated='1000000'><c/></r>"), "1=a", ""),
        (
            "",
            open_document(&format!("<r><t>1</t>{tall}</r><r><t>2</t><table:covered-table-cell/></r>")),
            "line 3, column 2",
            "",
        ),
        ("", open_document("<r><t>1</t><c table:formula='of:=1+1'/></r>"), "the formula has no stored result", ""),
        ("", open_document(far), "save the sheet as .xlsx or CSV", ""),
    ]);
}

#[test]
fn time_in_an_open_document_is_read_as_in_excel() {
    let with_time =
        |time| open_document(&format!("<r><t>1</t><c office:value-type='time' office:time-value='{time}'/></r>"));
    assert_reads(&[
        ("", with_time("PT12H30M00S"), "1=12:30:00", ""),
        ("", with_time("PT36H00M01.25S"), "1=36:00:01.250", ""),
        ("", with_time("-PT00H05M00S"), "1=-00:05:00", ""),
    ]);
}

#[test]
fn records_that_can_be_no_rows_are_refused_early() {
    /// The rest of a file, which a reader that gives up in time never asks for.
    struct Unread;
    impl Read for Unread {
        fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
            panic!("the whole file was read")
        }
    }
    let members = format!("{{\"id\":1{}", ",\"\":0".repeat(2_400_000));
    let lines = format!("{}\n", "x".repeat(600_000)).repeat(3);
    for (start, expected) in
        [(members, "the object is too long"), (lines, "there is no column"), ("x".repeat(5 << 20), "too long")]
    {
        let Flags { file, columns } = Flags::parse_from(["import", "--key", "id"]);
        let input = start.as_bytes().chain(Unread);
        let error = file.read(Path::new("in"), input, &columns, &mut |_| Ok(())).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn counter_is_read_if_it_can_be_only_one_whole_number() {
    let parse = |text: &str, mark| counter::parse(text.as_bytes(), mark).map(i64::from_be_bytes);
    for text in ["12.0", "12,00", "+12", " 12 ", "012", "12.0000", "1.20E+01"] {
        assert_eq!(parse(text, None), Ok(12), "{text}");
    }
    for text in ["-1,234,567", "-1.234.567,00", "\u{2212}1\u{a0}234\u{a0}567", "-1'234'567.0", "-12,34,567"] {
        assert_eq!(parse(text, None), Ok(-1_234_567), "{text}");
    }
    for text in ["", "1.5", "0,125", "1,23", "1 2", "1.2.3", "1.23457E+11", "12.", "--1", "9223372036854775808.0"] {
        assert!(parse(text, None).unwrap_err().contains("is no counter"), "{text}");
    }
    for text in ["1.000", "12,000", "1,234"] {
        assert!(parse(text, None).unwrap_err().contains("--decimal-mark"), "{text}");
    }
    assert_eq!(parse("1.000", Some(DecimalMark::Point)), Ok(1));
    assert_eq!(parse("1.000", Some(DecimalMark::Comma)), Ok(1_000));
}
