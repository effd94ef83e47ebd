package template

import (
	"cmp"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"text/template"

	"golang.org/x/text/cases"
	"golang.org/x/text/language"
)

// helpers returns the template functions that do not read from the cluster. Their names and
// argument order follow consul-template: the piped value comes last.
func helpers() template.FuncMap {
	return template.FuncMap{
		"byTag": byTag, "byKey": byKey, "byMeta": byMeta, "byPort": byPort, "explode": explode, "explodeMap": explodeMap,
		"mergeMap": merger(false), "mergeMapWithOverride": merger(true), "splitToMap": splitToMap, "loop": loop, "indent": indent,
		"in":             in,
		"contains":       func(item, list any) bool { return in(list, item) },
		"containsAll":    func(items, list any) bool { return !anyItem(items, func(i any) bool { return !in(list, i) }) },
		"containsNotAll": func(items, list any) bool { return anyItem(items, func(i any) bool { return !in(list, i) }) },
		"containsAny":    func(items, list any) bool { return anyItem(items, func(i any) bool { return in(list, i) }) },
		"containsNone":   func(items, list any) bool { return !anyItem(items, func(i any) bool { return in(list, i) }) },

		"env": os.Getenv, "envOrDefault": envOrDefault, "mustEnv": mustEnv,

		"toLower": strings.ToLower, "toUpper": strings.ToUpper, "trimSpace": strings.TrimSpace, "split": split,
		"toTitle":    func(s string) string { return cases.Title(language.Und, cases.NoLower).String(s) },
		"join":       func(sep string, items []string) string { return strings.Join(items, sep) },
		"trim":       func(cutset, s string) string { return strings.Trim(s, cutset) },
		"trimPrefix": func(prefix, s string) string { return strings.TrimPrefix(s, prefix) },
		"trimSuffix": func(suffix, s string) string { return strings.TrimSuffix(s, suffix) },
		"replaceAll": func(from, to, s string) string { return strings.ReplaceAll(s, from, to) },
		"regexMatch": regexMatch, "regexReplaceAll": regexReplaceAll,
		"hostPort": func(host string, port any) string { return net.JoinHostPort(host, fmt.Sprint(port)) },

		"parseBool":  hideInput("true or false", func(s string) (bool, error) { return strconv.ParseBool(cmp.Or(s, "false")) }),
		"parseInt":   hideInput("a 64-bit integer", func(s string) (int64, error) { return strconv.ParseInt(cmp.Or(s, "0"), 10, 64) }),
		"parseUint":  hideInput("an unsigned 64-bit integer", func(s string) (uint64, error) { return strconv.ParseUint(cmp.Or(s, "0"), 10, 64) }),
		"parseFloat": hideInput("a number", func(s string) (float64, error) { return strconv.ParseFloat(cmp.Or(s, "0"), 64) }),
		"parseJSON":  hideInput("valid JSON", parser(json.Unmarshal)), "parseYAML": hideInput("valid YAML", parser(unmarshalYAML)),

		"toJSON":       func(v any) (string, error) { return text(json.Marshal(v)) },
		"toJSONPretty": toJSONPretty,
		"toYAML":       toYAML, "toUnescapedJSON": unescapedJSON(""), "toUnescapedJSONPretty": unescapedJSON("  "),

		"base64Encode":    func(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) },
		"base64URLEncode": func(s string) string { return base64.URLEncoding.EncodeToString([]byte(s)) },
		"base64Decode":    func(s string) (string, error) { return text(base64.StdEncoding.DecodeString(s)) },
		"base64URLDecode": func(s string) (string, error) { return text(base64.URLEncoding.DecodeString(s)) },
		"sha256Hex":       func(s string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(s))) },
		"hmacSHA256Hex":   hmacSHA256Hex,
		"md5sum":          func(s string) string { return fmt.Sprintf("%x", md5.Sum([]byte(s))) },

		"add": arithmetic('+'), "subtract": arithmetic('-'), "multiply": arithmetic('*'), "divide": arithmetic('/'),
		"modulo": arithmetic('%'), "minimum": arithmetic('<'), "maximum": arithmetic('>'),
	}
}

func envOrDefault(name, fallback string) string {
	if v, ok := os.LookupEnv(name); ok {
		return v
	}
	return fallback
}

func mustEnv(name string) (string, error) {
	if v := os.Getenv(name); v != "" {
		return v, nil
	}
	return "", fmt.Errorf("the variable %s is not set in the agent's environment", name)
}

func split(sep, s string) []string {
	if s = strings.TrimSpace(s); s == "" {
		return []string{}
	}
	return strings.Split(s, sep)
}

var compile = hideInput("a valid regular expression", regexp.Compile)

func regexMatch(pattern, s string) (bool, error) {
	re, err := compile(pattern)
	return err == nil && re.MatchString(s), err
}

func regexReplaceAll(pattern, to, s string) (string, error) {
	re, err := compile(pattern)
	if err != nil {
		return "", err
	}
	return re.ReplaceAllString(s, to), nil
}

func indent(spaces int, s string) (string, error) {
	if spaces < 0 || spaces > 1000 {
		return "", errors.New("expected 0 to 1000 spaces")
	}
	var b strings.Builder
	for line := range strings.Lines(s) {
		if line != "\n" {
			b.WriteString(strings.Repeat(" ", spaces))
		}
		b.WriteString(line)
	}
	return b.String(), nil
}

// anyItem reports whether list is a slice with an item that matches.
func anyItem(list any, match func(any) bool) bool {
	if v := reflect.ValueOf(list); v.Kind() == reflect.Slice {
		for _, item := range v.Seq2() {
			if match(item.Interface()) {
				return true
			}
		}
	}
	return false
}

// The function "in" reports whether list contains item. If list is a string, it reports whether
// item is a substring.
func in(list, item any) bool {
	if s, ok := list.(string); ok {
		part, ok := item.(string)
		return ok && strings.Contains(s, part)
	}
	return anyItem(list, func(other any) bool {
		a, aIsNumber := number[float64](item)
		b, bIsNumber := number[float64](other)
		return aIsNumber && bIsNumber && a == b || reflect.DeepEqual(item, other)
	})
}

const maxLoop = 1 << 20

// loop returns consecutive integers. Its arguments are (end) or (start, end). The result begins at
// start, which defaults to 0, and stops before end.
func loop(args ...any) ([]int64, error) {
	if len(args) == 1 {
		args = []any{0, args[0]}
	}
	if len(args) != 2 {
		return nil, errors.New("expected one argument (end) or two arguments (start and end)")
	}
	from, badFrom := strconv.ParseInt(cmp.Or(fmt.Sprint(args[0]), "0"), 10, 32)
	to, badTo := strconv.ParseInt(cmp.Or(fmt.Sprint(args[1]), "0"), 10, 32)
	if badFrom != nil || badTo != nil || to-from > maxLoop {
		return nil, fmt.Errorf("start and end must be integers that differ by at most %d", maxLoop)
	}
	var out []int64
	for i := from; i < to; i++ {
		out = append(out, i)
	}
	return out, nil
}

func number[T int64 | float64](x any) (T, bool) {
	switch v := reflect.ValueOf(x); {
	case v.CanInt():
		return T(v.Int()), true
	case v.CanUint():
		return T(v.Uint()), true
	case v.CanFloat():
		return T(v.Float()), true
	}
	return 0, false
}

// arithmetic returns the template function for the operator op. Integer operands yield an integer.
// The piped value is the left operand, so "a | subtract b" is a-b.
func arithmetic(op byte) func(b, a any) (any, error) {
	return func(b, a any) (any, error) {
		if reflect.ValueOf(a).CanFloat() || reflect.ValueOf(b).CanFloat() {
			return calculate[float64](a, op, b)
		}
		return calculate[int64](a, op, b)
	}
}

func calculate[T int64 | float64](left any, op byte, right any) (T, error) {
	a, aIsNumber := number[T](left)
	b, bIsNumber := number[T](right)
	switch {
	case !aIsNumber || !bIsNumber:
		return 0, errors.New("expected two numbers: use parseInt or parseFloat on text")
	case op == '+':
		return a + b, nil
	case op == '-':
		return a - b, nil
	case op == '*':
		return a * b, nil
	case op == '<':
		return min(a, b), nil
	case op == '>':
		return max(a, b), nil
	case b == 0:
		return 0, errors.New("division by zero")
	case op == '/':
		return a / b, nil
	}
	return a - b*T(int64(a/b)), nil
}

// scratch holds a template's variables for one rendering. The setters return "" so that calling
// them in a template prints nothing.
type scratch map[string]any

func (s scratch) Get(key string) any { return s[key] }

func (s scratch) Key(key string) bool {
	_, ok := s[key]
	return ok
}

func (s scratch) Set(key string, v any) (string, error) {
	s[key] = v
	return "", checkNesting(v)
}

func (s scratch) SetX(key string, v any) (string, error) {
	if s.Key(key) {
		return "", nil
	}
	return s.Set(key, v)
}

func (s scratch) inner(name string) scratch {
	m, ok := s[name].(map[string]any)
	if !ok {
		m = map[string]any{}
		s[name] = m
	}
	return m
}

func (s scratch) MapSet(name, key string, v any) (string, error) {
	return s.inner(name).Set(key, v)
}

func (s scratch) MapSetX(name, key string, v any) (string, error) {
	return s.inner(name).SetX(key, v)
}

func (s scratch) MapValues(name string) (values []any) {
	m, _ := s[name].(map[string]any)
	for _, key := range slices.Sorted(maps.Keys(m)) {
		values = append(values, m[key])
	}
	return values
}
