package registry

import (
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"iter"
	"reflect"
	"strings"
	"unicode/utf8"
)

// syntax accepts an escaped half of a surrogate pair, and reads it as U+FFFD. Bytes that are not
// UTF-8 never reach the library.
var syntax = json.JoinOptions(jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))

var (
	// specialTypes are the types that the library would decode differently.
	specialTypes = json.JoinUnmarshalers(
		rulesFor[uint32](), rulesFor[uint64](), rulesFor[int64](), rulesFor[float64](), rulesFor[explicit](),
		rulesFor[Status](), rulesFor[storedState](), rulesFor[storedLocality](), rulesFor[storedEndpoints](),
		rulesFor[map[string]string](), rulesFor[map[string]Status](), rulesFor[map[string]uint32](),
	)
	// plainTypes differ only in their nulls and their error messages.
	plainTypes = json.JoinUnmarshalers(
		rulesFor[string](), rulesFor[bool](), rulesFor[[]string](),
		rulesFor[storedEndpoint](), rulesFor[[]storedEndpoint](),
	)

	quickOptions = json.JoinOptions(syntax, json.WithUnmarshalers(specialTypes))
	fullOptions  = json.JoinOptions(syntax, json.WithUnmarshalers(json.JoinUnmarshalers(specialTypes, plainTypes)))
)

// rulesFor applies decodeValue to the values of type T. Registering it once for the type any would
// cost an allocation for each value.
func rulesFor[T any]() *json.Unmarshalers {
	return json.UnmarshalFromFunc(func(d *jsontext.Decoder, to *T) error { return decodeValue(d, to) })
}

// unmarshalRecord replaces the record with the decoded data. Most values have plain types, so it
// leaves them to the library unless the data has a null or is invalid.
func unmarshalRecord[T any](data []byte, record *T) error {
	var zero T
	*record = zero
	if !bytes.Contains(data, []byte("null")) && json.Unmarshal(data, record, quickOptions) == nil {
		return nil
	}

	*record = zero
	return json.Unmarshal(data, record, fullOptions)
}

// decodeRecord decodes a JSON object into a stored type. The argument unknown is the record's field
// that collects unknown members. Records that other programs have written must stay readable, so it
// accepts more than the encoder writes:
//
//   - A member whose value is null is ignored.
//   - Of members with the same name, the last replaces the others. Objects are not merged.
//   - A member may have the name in its field's alias tag. The library's case:ignore would also match
//     other spellings, which are unknown members.
//   - A number may be quoted, and an integer may have an exponent.
func decodeRecord[T any](data []byte, record *T, unknown *jsontext.Value) error {
	switch {
	case len(data) == 0:
		return fmt.Errorf("%w: empty", ErrUndecodable)
	case data[0] == 0:
		return fmt.Errorf("%w: the binary form (first byte 0x00) is not supported yet: use JSON", ErrUndecodable)
	case data[0] != '{':
		return fmt.Errorf("%w: want a JSON object beginning with {", ErrUndecodable)
	case !utf8.Valid(data):
		return fmt.Errorf("%w: not UTF-8", ErrUndecodable)
	}

	// Aliases are rare, so they are looked for only in a record that has unknown members.
	err := unmarshalRecord(data, record)
	if err == nil && len(*unknown) > 0 {
		if renamed, found := replaceAliases(data, reflect.TypeFor[T]()); found {
			err = unmarshalRecord(renamed, record)
		}
	}

	if e, ok := errors.AsType[*json.SemanticError](err); ok {
		return fmt.Errorf("%s: %w: %w", clip(strings.TrimPrefix(string(e.JSONPointer), "/")), ErrUndecodable, e.Err)
	}
	if e, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		return fmt.Errorf("%w: not JSON: %w", ErrUndecodable, e.Err)
	}
	return err
}

// replaceAliases returns the object with each alias replaced by the name of its field in the stored
// type, and reports whether it has found one.
func replaceAliases(object jsontext.Value, stored reflect.Type) (_ []byte, found bool) {
	names := map[string]string{}
	for f := range stored.Fields() {
		if alias, ok := f.Tag.Lookup("alias"); ok {
			names[alias] = f.Tag.Get("json")
		}
	}

	var list []byte
	for name, value := range eachMember(object) {
		if canonical, ok := names[name]; ok {
			name, found = canonical, true
		}
		list = appendMember(list, name, value)
	}
	return fmt.Appendf(nil, "{%s}", list), found
}

// unknownText returns an object's members without the braces, in the form in which a record keeps its
// unknown members for the encoder.
func unknownText(object jsontext.Value) string {
	if len(object) == 0 {
		return ""
	}
	var list []byte
	for name, value := range eachMember(object) {
		list = appendMember(list, name, value)
	}
	return string(list)
}

// appendMember appends a member to a list. Encoded records are compared, so a name always gets the
// same escapes, and a value keeps its text.
func appendMember(list []byte, name string, value jsontext.Value) []byte {
	if len(list) > 0 {
		list = append(list, ',')
	}
	quoted, _ := json.Marshal(name, jsontext.EscapeForHTML(true), jsontext.EscapeForJS(true)) // name is UTF-8
	return fmt.Appendf(list, "%s:%s", quoted, []byte(value))
}

// eachMember yields the members of a valid object in order, except those that are null. A value is
// valid until the next is yielded.
func eachMember(object jsontext.Value) iter.Seq2[string, jsontext.Value] {
	return func(yield func(string, jsontext.Value) bool) {
		d := jsontext.NewDecoder(bytes.NewBuffer(object), syntax)
		_, _ = d.ReadToken() // the opening brace
		for d.PeekKind() == jsontext.KindString {
			token, _ := d.ReadToken()
			name := token.String()
			value, _ := d.ReadValue()
			if value.Kind() != jsontext.KindNull && !yield(name, value) {
				return
			}
		}
	}
}
