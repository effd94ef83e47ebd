package registry

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

// explicit is a number whose default is not 0, so that a stored 0 differs from an omitted member.
type explicit struct {
	value uint32
	zero  bool
}

// storedState is an instance's state. For a state of a newer release, newer holds its JSON text.
type storedState struct {
	state State
	newer string
}

// decodeValue decodes the next value into the pointer to, by the rules of decodeRecord. It returns
// errors.ErrUnsupported where the library does the rest.
func decodeValue(d *jsontext.Decoder, to any) (err error) {
	kind := d.PeekKind()
	if kind == jsontext.KindNull {
		if parent, _ := d.StackIndex(d.StackDepth()); parent == jsontext.KindBeginObject {
			return d.SkipValue()
		}
	}

	switch to := to.(type) {
	case *string:
		return expect(d, kind == jsontext.KindString, "a string")
	case *bool:
		return expect(d, kind == jsontext.KindTrue || kind == jsontext.KindFalse, "true or false")
	case *[]string, *[]storedEndpoint:
		return expect(d, kind == jsontext.KindBeginArray, "a list")
	case *storedEndpoint:
		return expect(d, kind == jsontext.KindBeginObject, "an object")
	case *storedLocality:
		*to = storedLocality{}
		return expect(d, kind == jsontext.KindBeginObject, "an object")
	case *storedEndpoints:
		*to = storedEndpoints{worker: kind == jsontext.KindString}
		if !to.worker {
			return json.UnmarshalDecode(d, &to.list)
		}
		return parseValue(d, to)
	case *map[string]string:
		if *to, err = decodeMap[string](d); len(*to) == 0 {
			*to = nil
		}
	case *map[string]Status:
		*to, err = decodeMap[Status](d)
	case *map[string]uint32:
		*to, err = decodeMap[uint32](d)
	default:
		return parseValue(d, to)
	}
	return err
}

// expect leaves the next value to the library if ok is true. Otherwise it refuses that value.
func expect(d *jsontext.Decoder, ok bool, want string) error {
	if ok {
		return errors.ErrUnsupported
	}
	value, err := d.ReadValue()
	if err != nil {
		return err
	}
	return errWant(want, string(value))
}

// errWant copies got, so that its callers' text can stay on the stack.
func errWant(want, got string) error {
	return fmt.Errorf("want %s, got %s", want, clip(strings.Clone(got)))
}

// decodeMap decodes an object into a new map. Unlike the library, it adds no key for a null.
func decodeMap[V any](d *jsontext.Decoder) (map[string]V, error) {
	if d.PeekKind() != jsontext.KindBeginObject {
		return nil, expect(d, false, "an object")
	}

	m := map[string]V{}
	var key string
	var value V
	_, err := d.ReadToken()
	for err == nil && d.PeekKind() == jsontext.KindString {
		if err := json.UnmarshalDecode(d, &key); err != nil {
			return nil, err
		}
		null := d.PeekKind() == jsontext.KindNull
		err = json.UnmarshalDecode(d, &value)
		if !null {
			m[key] = value
		}
	}
	if err == nil {
		_, err = d.ReadToken()
	}
	return m, err
}

// parseValue decodes a value that may be written as a number or as a string.
func parseValue(d *jsontext.Decoder, to any) error {
	value, err := d.ReadValue()
	if err != nil {
		return err
	}

	switch v := string(value); to := to.(type) {
	case *uint32:
		*to, err = parseInt[uint32](v, 0, math.MaxUint32)
	case *uint64:
		*to, err = parseInt[uint64](v, 0, math.MaxUint64)
	case *int64:
		*to, err = parseInt[int64](v, math.MinInt64, math.MaxInt64)
	case *float64:
		*to, err = strconv.ParseFloat(strings.Trim(v, `"`), 64)
		if err != nil || math.IsInf(*to, 0) || math.IsNaN(*to) {
			err = errWant("a number", v)
		}
	case *explicit:
		to.value, err = parseInt[uint32](v, 0, math.MaxUint32)
		to.zero = to.value == 0
	case *Status:
		*to, err = parseEnum(v, statusNames[:StatusStarting], StatusUnknown)
	case *storedState:
		const newer = State(len(stateNames))
		*to = storedState{}
		to.state, err = parseEnum(strings.Replace(v, unlistedState, "", 1), stateNames[:], newer)
		if to.state == newer {
			to.newer = string(value)
		}
	case *storedEndpoints:
		if v != noEndpoints {
			err = errWant("a list", v)
		}
	default:
		panic(fmt.Sprintf("registry: no rule decodes a %T", to))
	}
	return err
}

// parseInt parses an integer written as a number or a string, with or without an exponent, as
// protojson does.
func parseInt[T uint32 | uint64 | int64](v string, minimum int64, maximum uint64) (T, error) {
	digits := v
	if v[0] == '"' {
		digits = v[1 : len(v)-1]
	}
	if u, err := strconv.ParseUint(digits, 10, 64); err == nil && u <= maximum {
		return T(u), nil
	}
	if i, err := strconv.ParseInt(digits, 10, 64); err == nil && i < 0 && i >= minimum {
		return T(i), nil
	}

	f, err := strconv.ParseFloat(digits, 64)
	exact := err == nil && f == math.Trunc(f) && math.Abs(f) < 1<<53 && strings.ContainsAny(digits, ".eE")
	if exact && f >= float64(minimum) && f <= float64(maximum) {
		return T(f), nil
	}
	return 0, errWant("an integer in range", v)
}

// parseEnum parses an enum value given as a name or a number. An unknown value is not an error,
// because the rest of the record is still usable. In that case, parseEnum returns newer.
func parseEnum[T ~uint8](v string, names []string, newer T) (T, error) {
	if v[0] == '"' {
		name, _ := jsontext.AppendUnquote(nil, v) // fails only for half a surrogate pair, which no name has
		if k := slices.Index(names, string(name)); k >= 0 {
			return T(k), nil
		}
		return newer, nil
	}
	n, err := parseInt[int64](v, 0, math.MaxInt32)
	if n >= int64(len(names)) {
		return newer, err
	}
	return T(n), err
}
