package consul

import (
	"fmt"
	"reflect"
	"regexp"
	"regexp/syntax"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/go-bexpr/grammar"
)

const (
	// maxPatternSize bounds the total number of compiled instructions in a filter's regular
	// expressions.
	maxPatternSize = 10_000
	// matchesPerStep is how many operations on one byte or one tag count as one step.
	matchesPerStep = 1024
)

// negations maps each negative operator to the one that it negates.
var negations = map[grammar.MatchOperator]grammar.MatchOperator{
	grammar.MatchNotEqual: grammar.MatchEqual, grammar.MatchNotIn: grammar.MatchIn, grammar.MatchNotContains: grammar.MatchContains,
	grammar.MatchIsNotEmpty: grammar.MatchIsEmpty, grammar.MatchNotMatches: grammar.MatchMatches, grammar.MatchIsNotNil: grammar.MatchIsNil,
}

// holdsIfMissing returns the result of a comparison with a key that a map does not have. In Consul,
// both "matches" and "not matches" hold.
func holdsIfMissing(op grammar.MatchOperator) bool {
	return op == grammar.MatchMatches || op.NotPresentDisposition()
}

// comparison compiles the operator and the value of n for a field of the type t.
func (f *filter) comparison(n *grammar.MatchExpression, t reflect.Type) (test, error) {
	op, negated := negations[n.Operator]
	if !negated {
		op = n.Operator
	}
	var holds test
	var err error
	switch kind := t.Kind(); {
	case op == grammar.MatchEqual:
		holds, err = equalTo(n.Value.Raw, kind)
	case op == grammar.MatchIn, op == grammar.MatchContains:
		holds = f.containing(n.Value.Raw, t)
	case op == grammar.MatchMatches && kind == reflect.String:
		holds, err = f.matching(n.Value.Raw)
	case op == grammar.MatchIsEmpty && slices.Contains([]reflect.Kind{reflect.String, reflect.Slice, reflect.Map}, kind):
		holds = func(v reflect.Value) bool { return v.Len() == 0 }
	case op == grammar.MatchIsNil:
		nullable := slices.Contains([]reflect.Kind{reflect.Pointer, reflect.Slice, reflect.Map}, kind)
		holds = func(v reflect.Value) bool { return nullable && v.IsNil() }
	}
	if holds == nil && err == nil {
		err = fmt.Errorf("the operator %q does not apply to a %s", strings.ToLower(n.Operator.String()), t.Kind())
	}
	return func(v reflect.Value) bool { return holds(v) != negated }, err
}

// equalTo returns nil if values of the given kind cannot be compared.
func equalTo(text string, kind reflect.Kind) (holds test, err error) {
	switch kind {
	case reflect.String:
		holds = func(v reflect.Value) bool { return v.String() == text }
	case reflect.Bool:
		var want bool
		want, err = strconv.ParseBool(text)
		holds = func(v reflect.Value) bool { return v.Bool() == want }
	case reflect.Int, reflect.Int64:
		var want int64
		want, err = strconv.ParseInt(text, 0, 64)
		holds = func(v reflect.Value) bool { return v.Int() == want }
	}
	if err != nil {
		return nil, fmt.Errorf("%q is not a valid %s", text, kind)
	}
	return holds, nil
}

// containing returns nil if values of the type t cannot contain text.
func (f *filter) containing(text string, t reflect.Type) test {
	switch {
	case t.Kind() == reflect.String:
		return func(v reflect.Value) bool {
			return f.spend(v.Len()/matchesPerStep) && strings.Contains(v.String(), text)
		}
	case t.Kind() == reflect.Map:
		key := reflect.ValueOf(text)
		return func(v reflect.Value) bool { return v.MapIndex(key).IsValid() }
	case t == reflect.TypeFor[[]string]():
		return func(v reflect.Value) bool {
			list, _ := reflect.TypeAssert[[]string](v)
			return f.spend(len(list)/matchesPerStep) && slices.Contains(list, text)
		}
	}
	return nil
}

func (f *filter) matching(pattern string) (test, error) {
	tree, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return nil, err
	}
	size := expandedSize(tree)
	if f.patternSize += size; f.patternSize > maxPatternSize {
		return nil, fmt.Errorf("the regular expressions expand to more than %d elements: use smaller repeat counts", maxPatternSize)
	}
	re, err := regexp.Compile(pattern)
	return func(v reflect.Value) bool { return f.spend(v.Len()*size/matchesPerStep) && re.MatchString(v.String()) }, err
}

// expandedSize estimates the compiled size of a regular expression.
func expandedSize(re *syntax.Regexp) int {
	size := 1
	if re.Op == syntax.OpLiteral {
		size = len(re.Rune)
	}
	for _, sub := range re.Sub {
		size += expandedSize(sub)
	}
	if re.Op == syntax.OpRepeat {
		size *= max(re.Min, re.Max, 1)
	}
	return size
}
