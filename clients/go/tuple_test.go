package seriatim

import (
	"encoding/hex"
	"math"
	"math/big"
	"os"
	"strconv"
	"strings"
	"testing"
)

// parseElements reads the notation of tuples.txt up to the end of the current tuple.
func parseElements(words *[]string) Tuple {
	tuple := Tuple{}
	for len(*words) > 0 {
		kind, text, _ := strings.Cut((*words)[0], ":")
		*words = (*words)[1:]
		var element any
		switch kind {
		case ")":
			return tuple
		case "(":
			element = parseElements(words)
		case "false", "true":
			element = kind == "true"
		case "int":
			n, _ := new(big.Int).SetString(text, 10)
			if element = n; n.IsInt64() {
				element = n.Int64()
			} else if n.IsUint64() {
				element = n.Uint64()
			}
		case "bytes":
			element = must(hex.DecodeString(text))
		case "text":
			element = string(must(hex.DecodeString(text)))
		case "uuid":
			element = UUID(must(hex.DecodeString(text)))
		case "float32":
			element = math.Float32frombits(uint32(must(strconv.ParseUint(text, 16, 32))))
		case "float64":
			element = math.Float64frombits(must(strconv.ParseUint(text, 16, 64)))
		}
		tuple = append(tuple, element)
	}
	return tuple
}

func TestTuplesMatchTheSharedVectors(t *testing.T) {
	kinds := map[string]bool{}
	for line := range strings.SplitSeq(string(must(os.ReadFile(root+"/formats/wire/tuples.txt"))), "\n") {
		if line == "" || line[0] == '#' {
			continue
		}
		words := strings.Split(line, " ")
		kind, key, elements := words[0], string(must(hex.DecodeString(strings.Trim(words[1], "-")))), words[2:]
		kinds[kind] = true
		want := parseElements(&elements)
		got, err := Unpack(key)
		if kind == "invalid" {
			is(t, err, ErrInvalidArgument)
			continue
		}
		check(t, err)
		// A NaN differs from itself, so the tuples are compared as text and as bytes.
		equal(t, []any{got.String(), Key(got...)}, []any{want.String(), Key(want...)})
		if isSame := Key(want...) == key; isSame == (kind == "accepted") {
			t.Fatalf("%s: packed as %x", line, Key(want...))
		}
	}
	equal(t, len(kinds), 4)
}

func TestDefinedTypesPackAsTheirUnderlyingTypes(t *testing.T) {
	type (
		userID    int32
		name      string
		blob      []byte
		otherUUID [16]byte
	)
	key := Key(userID(-7), name("al"), blob{0}, otherUUID{1}, []any{nil}, uint8(9), big.NewInt(-300))
	equal(t, key, Key(int64(-7), "al", []byte{0}, UUID{1}, Tuple{nil}, 9, -300))
	var (
		id    userID
		who   name
		data  blob
		uuid  otherUUID
		small uint8
		other any
	)
	check(t, UnpackInto(key, &id, &who, &data, &uuid, nil, &small, &other))
	equal(t, []any{id, who, data, uuid, small, other}, []any{userID(-7), name("al"), blob{0}, otherUUID{1}, uint8(9), int64(-300)})
}

func TestUnpackIntoRefusesWhatDoesNotFitExactly(t *testing.T) {
	for _, err := range []error{
		UnpackInto(Key(256), new(uint8)), UnpackInto(Key(-1), new(uint64)), UnpackInto(Key(uint64(1<<63)), new(int64)),
		UnpackInto(Key(65), new(string)), UnpackInto(Key("a"), new([]byte)), UnpackInto(Key(1.5), new(float32)),
		UnpackInto(Key(1), new(float64)), UnpackInto(Key(nil), new(int)), UnpackInto(Key(1), 5), UnpackInto(Key(1), (*int)(nil)),
		UnpackInto(Key(1, 2), new(int)), UnpackInto("plain"),
	} {
		is(t, err, ErrInvalidArgument)
	}
}

func TestAKeyThatCannotBePackedFailsEveryCall(t *testing.T) {
	f, db := fakeAndDB(t)
	cyclic := Tuple{nil}
	cyclic[0] = cyclic
	for _, element := range []any{"\xff", struct{}{}, []int{1}, [3]byte{}, cyclic, (*big.Int)(nil), new(big.Int).Lsh(big.NewInt(1), 2040)} {
		want, key := errOf(Pack("a", element)), Key("a", element)
		is(t, want, ErrInvalidArgument)
		for _, err := range []error{
			errOf(db.Get(ctx, "t", key)), db.Delete(ctx, "t", key), db.PutString(ctx, "t", "as a value", key), errOf(Unpack(key)),
			errOf(db.Count(ctx, "t", TuplePrefix("a", element))), errOf(db.FollowWith(ctx, FollowOptions{}, FromTuplePrefix("t", element))),
		} {
			equal(t, err, want)
		}
	}
	f.quiet(db.client)
}

func TestAConflictShowsATupleKeyReadably(t *testing.T) {
	for key, want := range map[string]string{
		Key("comments", 12, 2.0, []byte{0}, Tuple{nil, true}): `("comments", 12, 2.0, b"\x00", (null, true))`, "&": `"&"`, "\x02a": `"\x02a"`,
	} {
		conflict := &TableConflictError{Key: key, Table: "t"}
		mentions(t, conflict, "over "+want+" in table")
	}
}

func FuzzUnpack(f *testing.F) {
	f.Add(Key("a\x00", -5, Tuple{nil, 1.5}, UUID{}, new(big.Int).Lsh(big.NewInt(-1), 70)))
	f.Fuzz(func(t *testing.T, key string) {
		if tuple, err := Unpack(key); err != nil {
			is(t, err, ErrInvalidArgument)
		} else if again := Key(tuple...); again != key && !strings.ContainsAny(key, "\x0b\x1d") { // Only these have a second form.
			t.Fatalf("%x is packed again as %x", key, again)
		}
	})
}
