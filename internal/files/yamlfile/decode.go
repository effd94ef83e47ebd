package yamlfile

import (
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/base/redact"
)

// Decode stores v in the variable that its argument points to. Fields that are absent from v are
// left unchanged. If a type has the method UnmarshalYAML(func(any) error) error, Decode calls that
// method to decode it.
func (v Value) Decode(into any) error { return v.decode("", into) }

func (v Value) decode(field string, into any) error {
	var d decoder
	d.decodeValue(v, field, reflect.ValueOf(into).Elem())
	return errors.Join(d.errs...)
}

type decoder struct{ errs []error }

func (d *decoder) addError(v Value, field, problem, remedy string) {
	d.errs = append(d.errs, &Error{v.Line, field, problem, remedy})
}

// unmarshaler is the interface that YAML libraries use for custom decoding.
type unmarshaler interface {
	UnmarshalYAML(read func(any) error) error
}

func (d *decoder) decodeValue(v Value, field string, to reflect.Value) {
	if v.Kind == Nothing {
		return
	}
	if u, ok := to.Addr().Interface().(unmarshaler); ok {
		if err := u.UnmarshalYAML(func(into any) error { return v.decode(field, into) }); err != nil {
			if e := (*Error)(nil); !errors.As(err, &e) {
				err = fmt.Errorf("line %d: %s: %w", v.Line, field, err)
			}
			d.errs = append(d.errs, err)
		}
		return
	}
	want := Text
	switch to.Kind() {
	case reflect.Pointer:
		fresh := reflect.New(to.Type().Elem())
		d.decodeValue(v, field, fresh.Elem())
		to.Set(fresh)
		return
	case reflect.Struct, reflect.Map:
		want = Section
	case reflect.Slice:
		want = List
		if v.Kind == Text && to.Type().Elem().Kind() == reflect.String {
			v = splitList(v)
		}
	}
	if v.Kind != want {
		got := v.Kind.String()
		if v.Kind == Text {
			got = strconv.Quote(clip(v.Text))
		}
		d.addError(v, field, "found "+got, map[Kind]string{
			Text: "expected a single value, in quotation marks if it contains brackets", List: "expected a list, as in [a, b] or with - before each item", Section: "expected key-value pairs, as in {name: value}",
		}[want])
		return
	}
	switch to.Kind() {
	case reflect.Struct:
		d.decodeFields(v, field, to)
	case reflect.Map:
		to.Set(reflect.MakeMapWithSize(to.Type(), len(v.Fields)))
		for _, f := range v.Fields {
			value := reflect.New(to.Type().Elem()).Elem()
			d.decodeValue(f.Value, join(field, f.Name), value)
			to.SetMapIndex(reflect.ValueOf(f.Name).Convert(to.Type().Key()), value)
		}
	case reflect.Slice:
		to.Set(reflect.MakeSlice(to.Type(), len(v.Items), len(v.Items)))
		for i, item := range v.Items {
			d.decodeValue(item, fmt.Sprintf("%s[%d]", field, i), to.Index(i))
		}
	default:
		if err := decodeScalar(v.Text, to); err != nil {
			d.addError(v, field, "invalid value "+strconv.Quote(clip(v.Text)), err.Error())
		}
	}
}

// splitList converts a scalar that holds a list of items to a List. It returns v unchanged if the
// scalar cannot be parsed as a list.
func splitList(v Value) Value {
	items, err := parse.List(v.Text)
	if err != nil {
		return v
	}
	l := Value{Kind: List, Line: v.Line}
	for _, item := range items {
		l.Items = append(l.Items, Value{Kind: Text, Line: v.Line, Text: item})
	}
	return l
}

func (d *decoder) decodeFields(v Value, at string, to reflect.Value) {
	names := make([]string, 0, to.NumField())
	places := map[string]int{}
	for i := range to.NumField() {
		name, _, _ := strings.Cut(to.Type().Field(i).Tag.Get("yaml"), ",")
		if name != "" && name != "-" {
			names = append(names, name)
			places[name] = i
		}
	}
	for _, f := range v.Fields {
		i, ok := places[f.Name]
		if !ok {
			d.errs = append(d.errs, &Error{f.Line, at, fmt.Sprintf("unknown field %q", clip(f.Name)), "valid fields are " + strings.Join(names, ", ")})
			continue
		}
		d.decodeValue(f.Value, join(at, f.Name), to.Field(i))
	}
}

// decodeScalar parses text according to the destination's type, and stores the result.
func decodeScalar(text string, to reflect.Value) error {
	if to.Type() == reflect.TypeFor[time.Duration]() {
		n, err := parse.Duration(text)
		to.SetInt(int64(n))
		return err
	}
	switch to.Kind() {
	case reflect.String:
		to.SetString(text)
	case reflect.Bool:
		b, err := parse.Bool(text)
		to.SetBool(b)
		return err
	case reflect.Float32, reflect.Float64:
		n, err := parse.Number(text)
		to.SetFloat(n)
		return err
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		digits, err := parse.Count(text)
		if err != nil {
			return err
		}
		n, err := strconv.ParseInt(digits, 10, to.Type().Bits())
		if err != nil {
			return errors.New("the number is out of range")
		}
		to.SetInt(n)
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		digits, err := parse.Count(text)
		if err != nil {
			return err
		}
		n, err := strconv.ParseUint(digits, 10, to.Type().Bits())
		switch {
		case strings.HasPrefix(digits, "-"):
			return errors.New("the number must not be negative")
		case err != nil:
			return errors.New("the number is out of range")
		}
		to.SetUint(n)
	default:
		panic("yamlfile: unsupported field type " + to.Type().String()) // a programming error
	}
	return nil
}

func join(at, name string) string { return strings.TrimPrefix(at+"."+clip(name), ".") }

// clip redacts and truncates s for use in an error message.
func clip(s string) string {
	s = redact.Text(s)
	const limit = 60
	if r := []rune(s); len(r) > limit {
		return string(r[:limit]) + "…"
	}
	return s
}
