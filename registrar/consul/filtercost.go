package consul

import (
	"context"
	"reflect"
	"regexp/syntax"
	"strings"

	"github.com/hashicorp/go-bexpr/grammar"
)

const (
	// Evaluating a filter may take at most baseSteps steps, plus stepsPerItem for each item. A step
	// is roughly the cost of reading one field.
	baseSteps    = 200_000
	stepsPerItem = 1000
	// maxPatternSize bounds the total number of compiled instructions in a filter's regular
	// expressions.
	maxPatternSize = 10_000
	// matchesPerStep is how many regular expression operations count as one step. An operation
	// applies one instruction to one byte.
	matchesPerStep = 1024
)

// filterMeter counts the steps of a filter's evaluation. The library cannot be interrupted, so the
// meter ends an evaluation by panicking with a filterStopped.
type filterMeter struct {
	ctx         context.Context
	left        int
	patternSize int
}

type filterStopped struct{ err error }

// visit is called for each value that the filter reads.
func (m *filterMeter) visit(v reflect.Value) reflect.Value {
	m.left--
	switch v.Kind() {
	case reflect.Map:
		// Charge for all keys of the map now, because the filter iterates over them without calling
		// visit.
		m.left -= v.Len() * (1 + m.patternSize/64)
	case reflect.String:
		m.left -= v.Len() * (1 + m.patternSize) / matchesPerStep
	}
	if err := m.ctx.Err(); err != nil {
		panic(filterStopped{err})
	}
	if m.left < 0 {
		panic(filterStopped{badRequest("filter: evaluation takes more than %d steps per item: nest fewer 'any' and 'all' expressions, or use simpler patterns", stepsPerItem)})
	}
	return v
}

// patternSize estimates the compiled size of the regular expressions in an expression.
func patternSize(expression string) (int, error) {
	if !strings.Contains(expression, "matches") {
		return 0, nil
	}
	tree, err := grammar.Parse("", []byte(expression), grammar.MaxExpressions(maxFilterSteps))
	if err != nil {
		return 0, badRequest("filter: %v", err)
	}
	size := patternsIn(tree)
	if size > maxPatternSize {
		return 0, badRequest("filter: the regular expressions expand to more than %d elements: use smaller repeat counts", maxPatternSize)
	}
	return size, nil
}

func patternsIn(node any) int {
	switch n := node.(type) {
	case *grammar.UnaryExpression:
		return patternsIn(n.Operand)
	case *grammar.BinaryExpression:
		return patternsIn(n.Left) + patternsIn(n.Right)
	case *grammar.CollectionExpression:
		return patternsIn(n.Inner)
	case *grammar.MatchExpression:
		if n.Operator == grammar.MatchMatches || n.Operator == grammar.MatchNotMatches {
			// an invalid pattern is reported by the evaluation
			if re, err := syntax.Parse(n.Value.Raw, syntax.Perl); err == nil {
				return expandedSize(re)
			}
		}
	}
	return 0
}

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
