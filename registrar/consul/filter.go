package consul

import (
	"context"
	"fmt"
	"reflect"
	"strings"

	"github.com/hashicorp/go-bexpr/grammar"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// Filters are parsed by go-bexpr, but evaluated here. Consul uses an early version of that library,
// which differs from the current one for lists, missing keys and values that begin with a slash.

const (
	maxFilter = 4096
	// maxFilterSteps limits the work of the filter parser, whose running time grows exponentially
	// with the depth of nested parentheses.
	maxFilterSteps = 2_000_000
	// Evaluating a filter may take at most baseSteps steps, plus stepsPerItem for each item. A step
	// is roughly the cost of reading one field.
	baseSteps    = 200_000
	stepsPerItem = 1000
)

// filtered returns the items that match the request's filter expression. The result is never nil.
func filtered[T any](r *request, items []T) ([]T, error) {
	matches, err := compileFilter[T](r, len(items))
	if err != nil {
		return nil, err
	}
	out := make([]T, 0, len(items))
	for i := range items {
		if ok, err := matches(&items[i]); err != nil {
			return nil, err
		} else if ok {
			out = append(out, items[i])
		}
	}
	return out, nil
}

// compileFilter returns the request's filter expression as a function. n is the expected number of
// calls, which share their limit of steps.
func compileFilter[T any](r *request, n int) (func(*T) (bool, error), error) {
	expression := r.query.Get("filter")
	if expression == "" {
		return func(*T) (bool, error) { return true, nil }, nil
	}
	if len(expression) > maxFilter {
		return nil, badRequest("filter: the expression is longer than %d bytes", maxFilter)
	}
	tree, err := grammar.Parse("", []byte(escapeSlashes(expression)), grammar.MaxExpressions(maxFilterSteps))
	if err != nil {
		return nil, badRequest("filter: %v", err)
	}
	f := &filter{ctx: r.Context(), steps: baseSteps + stepsPerItem*n, item: variable{typ: reflect.TypeFor[T]()}}
	matches, err := f.compile(tree)
	if err != nil {
		return nil, badRequest("filter: %v", err)
	}
	return func(item *T) (bool, error) {
		if n--; n < 0 {
			f.steps += stepsPerItem
		}
		f.item.value = reflect.ValueOf(item).Elem()
		ok := matches()
		return ok, f.err
	}, nil
}

// literal matches a quoted string. Its first or last group is set if the string is a value.
var literal = lazyregexp.New("`[^`]*`" + `|((?:==|!=|\bcontains|\bmatches)\s*)?"[^"]*"(\s+(?:not\s+)?in\b)?`)

// escapeSlashes keeps the parser from reading a value such as "/metrics" as a JSON pointer.
func escapeSlashes(expression string) string {
	return literal.ReplaceAllStringFunc(expression, func(text string) string {
		if m := literal.FindStringSubmatch(text); m[1]+m[2] != "" && strings.HasPrefix(text[len(m[1]):], `"/`) {
			return strings.Replace(text, `"/`, `"\x2f`, 1)
		}
		return text
	})
}

// A filter compiles an expression to a function, and holds the state of its evaluation. Selectors
// are checked against types, so an invalid one is an error whatever the items are.
type filter struct {
	item        variable
	scope       []*variable // of the enclosing "any" and "all" expressions
	patternSize int

	ctx   context.Context
	steps int
	err   error // why the evaluation has stopped
}

type variable struct {
	name  string
	typ   reflect.Type
	value reflect.Value
}

// spend counts steps, and reports whether the evaluation may go on.
func (f *filter) spend(steps int) bool {
	f.steps -= steps
	if f.err == nil {
		if f.err = f.ctx.Err(); f.err == nil && f.steps < 0 {
			f.err = badRequest("filter: evaluation takes more than %d steps per item: nest fewer 'any' and 'all' expressions, or use simpler patterns", stepsPerItem)
		}
	}
	return f.err == nil
}

func (f *filter) compile(node any) (func() bool, error) {
	switch n := node.(type) {
	case *grammar.UnaryExpression:
		operand, err := f.compile(n.Operand)
		return func() bool { return !operand() }, err
	case *grammar.BinaryExpression:
		left, err := f.compile(n.Left)
		if err != nil {
			return nil, err
		}
		right, err := f.compile(n.Right)
		if n.Operator == grammar.BinaryOpAnd {
			return func() bool { return left() && right() }, err
		}
		return func() bool { return left() || right() }, err
	case *grammar.MatchExpression:
		return f.selectWith(n.Selector, holdsIfMissing(n.Operator), func(t reflect.Type) (test, error) { return f.comparison(n, t) })
	case *grammar.CollectionExpression:
		return f.selectWith(n.Selector, n.Op == grammar.CollectionOpAll, func(t reflect.Type) (test, error) { return f.quantifier(n, t) })
	}
	return nil, fmt.Errorf("unknown kind of expression %T", node)
}

// quantifier compiles an "any" or "all" expression over a list or map of the type t.
func (f *filter) quantifier(n *grammar.CollectionExpression, t reflect.Type) (test, error) {
	names := n.NameBinding
	var key, element variable
	switch t.Kind() {
	case reflect.Map:
		key, element = variable{name: names.Default + names.Index, typ: t.Key()}, variable{name: names.Value, typ: t.Elem()}
	case reflect.Slice:
		key, element = variable{name: names.Index, typ: reflect.TypeFor[int]()}, variable{name: names.Default + names.Value, typ: t.Elem()}
	default:
		return nil, fmt.Errorf("%s needs a list or a map", strings.ToLower(string(n.Op)))
	}
	f.scope = append(f.scope, &key, &element)
	inner, err := f.compile(n.Inner)
	f.scope = f.scope[:len(f.scope)-2]
	all := n.Op == grammar.CollectionOpAll
	return func(v reflect.Value) bool {
		for key.value, element.value = range v.Seq2() {
			if !f.spend(1) || inner() != all {
				return !all
			}
		}
		return all
	}, err
}
