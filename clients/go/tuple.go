package seriatim

import (
	"encoding/binary"
	"fmt"
	"math"
	"math/big"
	"math/bits"
	"reflect"
	"strconv"
	"strings"
	"unicode/utf8"
)

// The type codes of FoundationDB's tuple encoding.
const (
	tupleNull        = 0x00 // also ends bytes, text and a nested tuple
	tupleBytes       = 0x01
	tupleText        = 0x02
	tupleNested      = 0x05
	tupleBigNegative = 0x0b
	tupleZero        = 0x14 // An integer of 1 to 8 bytes adds its length to this code, or subtracts it if the integer is negative.
	tupleBigPositive = 0x1d
	tupleFloat32     = 0x20
	tupleFloat64     = 0x21
	tupleFalse       = 0x26
	tupleTrue        = 0x27
	tupleUUID        = 0x30
	tupleEscape      = 0xff // follows a zero byte that ends nothing

	tupleDepthMax        = 32
	tupleIntegerBytesMax = 255
)

// A Tuple is the elements of a key. Packed tuples sort element by element, and are the same bytes in all clients and in FoundationDB.
//
// An element is nil, a bool, a string of UTF-8, a []byte, an integer of any type, a *big.Int, a float32, a float64, a [UUID] or any
// other array of 16 bytes, or a nested Tuple. A type that is defined as one of these, such as `type UserID int64`, works too.
// The integer 1, the float32 1 and the float64 1 are three different keys.
type Tuple []any

// A UUID is an element of a [Tuple]. The UUID types of other packages convert to it and from it.
type UUID [16]byte

func (u UUID) String() string {
	return fmt.Sprintf("%x-%x-%x-%x-%x", u[:4], u[4:6], u[6:8], u[8:10], u[10:])
}

// Pack returns the key for the elements of a [Tuple], or [ErrInvalidArgument] if an element has no encoding.
func Pack(elements ...any) (string, error) {
	packed, err := appendElements(make([]byte, 0, 64), elements, 0)
	return string(packed), err
}

// Key is [Pack] for use as an argument, as in tx.Get(ctx, "comments", Key(article, id)). If an element has no encoding, the call that
// gets the result fails with the error of Pack. Use Pack for a key that goes anywhere else than into a call of this package.
func Key(elements ...any) string {
	key, err := Pack(elements...)
	if err != nil {
		return unpackableMark + strings.TrimPrefix(describe(err), describe(ErrInvalidArgument)+": ") + strings.Repeat(" ", keyBytesMax)
	}
	return key
}

// unpackableMark starts the result of a Key that has failed. The reason follows, and then padding that makes the result longer than
// any valid key. The check of a key's length therefore finds it, and valid keys cost nothing more. Text often comes from a program's
// users, so a panic would let them crash the program with invalid UTF-8.
const unpackableMark = "\xffseriatim.Key has failed: "

// checkPacked returns the error of a Key that has failed, if the argument is the result of one.
func checkPacked[T string | []byte](argument T) error {
	if len(argument) <= keyBytesMax || string(argument[:len(unpackableMark)]) != unpackableMark {
		return nil
	}
	// Without the copy, every key and value of every call would have to be on the heap.
	reason := strings.Clone(string(argument[len(unpackableMark):keyBytesMax]))
	return errorf(ErrInvalidArgument, "%s", strings.TrimSpace(reason))
}

func appendElements(b []byte, elements []any, depth int) (_ []byte, err error) {
	if depth > tupleDepthMax {
		return nil, errorf(ErrInvalidArgument, "cannot pack more than %d levels of nested tuples: flatten the tuple", tupleDepthMax)
	}
	for _, element := range elements {
		if b, err = appendElement(b, element, depth); err != nil {
			return nil, err
		}
	}
	return b, nil
}

func appendElement(b []byte, element any, depth int) ([]byte, error) {
	switch element := element.(type) {
	case nil:
		if depth > 0 {
			return append(b, tupleNull, tupleEscape), nil
		}
		return append(b, tupleNull), nil
	case float32: // Reflection would convert the number to a float64, which changes the bits of some NaNs.
		return appendFloat32(b, element), nil
	case *big.Int:
		return appendBigInteger(b, element)
	}
	switch value := reflect.ValueOf(element); {
	case value.Kind() == reflect.String && !utf8.ValidString(value.String()):
		return nil, errorf(ErrInvalidArgument, "cannot pack the string %.40q, which is not UTF-8: pass it as a []byte", value.String())
	case value.Kind() == reflect.String:
		return appendEscaped(append(b, tupleText), value.String()), nil
	case value.CanInt() && value.Int() < 0:
		return appendInteger(b, -uint64(value.Int()), true), nil
	case value.CanInt():
		return appendInteger(b, uint64(value.Int()), false), nil
	case value.CanUint():
		return appendInteger(b, value.Uint(), false), nil
	case value.Kind() == reflect.Bool:
		return append(b, tupleFalse+bit(value.Bool(), 1)), nil
	case value.Kind() == reflect.Float32:
		return appendFloat32(b, float32(value.Float())), nil
	case value.Kind() == reflect.Float64:
		return binary.BigEndian.AppendUint64(append(b, tupleFloat64), sortableFloat(math.Float64bits(value.Float()), 1<<63)), nil
	case value.Kind() == reflect.Slice && value.Type().Elem().Kind() == reflect.Uint8:
		return appendEscaped(append(b, tupleBytes), value.Bytes()), nil
	case value.Kind() == reflect.Array && value.CanConvert(uuidType):
		uuid := value.Convert(uuidType).Interface().(UUID)
		return append(append(b, tupleUUID), uuid[:]...), nil
	case value.CanConvert(tupleType):
		nested, err := appendElements(append(b, tupleNested), value.Convert(tupleType).Interface().(Tuple), depth+1)
		return append(nested, tupleNull), err
	}
	return nil, errorf(ErrInvalidArgument, "cannot pack a %T: convert it to a string, a []byte, a number, a bool, a UUID or a Tuple", element)
}

var uuidType, tupleType = reflect.TypeFor[UUID](), reflect.TypeFor[Tuple]()

func appendEscaped[T string | []byte](b []byte, content T) []byte {
	for i := 0; i < len(content); i++ {
		if b = append(b, content[i]); content[i] == 0 {
			b = append(b, tupleEscape)
		}
	}
	return append(b, tupleNull)
}

// appendInteger writes a negative number with its bits inverted, so that a larger magnitude sorts first.
func appendInteger(b []byte, magnitude uint64, isNegative bool) []byte {
	length := (bits.Len64(magnitude) + 7) / 8
	code := tupleZero + length
	if isNegative {
		code, magnitude = tupleZero-length, ^magnitude
	}
	var digits [8]byte
	binary.BigEndian.PutUint64(digits[:], magnitude)
	return append(append(b, byte(code)), digits[8-length:]...)
}

func appendBigInteger(b []byte, n *big.Int) ([]byte, error) {
	if n == nil {
		return nil, errorf(ErrInvalidArgument, "cannot pack a nil *big.Int: pass a number, or an untyped nil")
	}
	switch digits := n.Bytes(); {
	case len(digits) <= 8:
		return appendInteger(b, new(big.Int).Abs(n).Uint64(), n.Sign() < 0), nil
	case len(digits) > tupleIntegerBytesMax:
		return nil, errorf(ErrInvalidArgument, "cannot pack an integer of more than %d bytes: pass it as a []byte", tupleIntegerBytesMax)
	case n.Sign() < 0:
		return append(append(b, tupleBigNegative, ^byte(len(digits))), invert(digits)...), nil
	default:
		return append(append(b, tupleBigPositive, byte(len(digits))), digits...), nil
	}
}

// invert changes the bytes in place.
func invert(digits []byte) []byte {
	for i := range digits {
		digits[i] = ^digits[i]
	}
	return digits
}

func appendFloat32(b []byte, number float32) []byte {
	return binary.BigEndian.AppendUint32(append(b, tupleFloat32), sortableFloat(math.Float32bits(number), 1<<31))
}

// sortableFloat maps the bits of a float to an unsigned number that sorts as the float does.
func sortableFloat[T uint32 | uint64](float, signBit T) T {
	if float&signBit != 0 {
		return ^float
	}
	return float | signBit
}

// String returns the tuple for people to read, such as ("comments", 12345).
func (t Tuple) String() string {
	texts := make([]string, len(t))
	for i, element := range t {
		switch element := element.(type) {
		case nil:
			texts[i] = "null"
		case string:
			texts[i] = strconv.Quote(element)
		case []byte:
			texts[i] = "b" + strconv.QuoteToASCII(string(element))
		case float32, float64:
			if texts[i] = fmt.Sprint(element); !strings.ContainsAny(texts[i], ".eIN") {
				texts[i] += ".0" // so that it differs from an integer
			}
			if _, isShort := element.(float32); isShort {
				texts[i] += "f32"
			}
		default:
			texts[i] = fmt.Sprint(element)
		}
	}
	return "(" + strings.Join(texts, ", ") + ")"
}

// readableKey shows a key as a tuple if it is one. Some short texts, such as "&", are also valid tuples, and stay text.
func readableKey(key string) string {
	if !isPrintable(key) {
		if tuple, err := Unpack(key); err == nil {
			return tuple.String()
		}
	}
	return strconv.Quote(key)
}
