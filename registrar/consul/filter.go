package consul

import (
	"regexp"
	"strings"

	"github.com/hashicorp/go-bexpr"
)

const (
	maxFilter = 4096
	// maxFilterSteps limits the work of the filter parser, whose running time grows exponentially
	// with the depth of nested parentheses.
	maxFilterSteps = 2_000_000
)

// filtered returns the items that match the request's filter expression. The result is never nil.
func filtered[T any](r *request, items []T) (out []T, err error) {
	out = make([]T, 0, len(items))
	expression := r.query.Get("filter")
	if expression == "" {
		return append(out, items...), nil
	}
	if len(expression) > maxFilter {
		return nil, badRequest("filter: the expression is longer than %d bytes", maxFilter)
	}
	expression = expandChecksClauses(expression)
	meter := &filterMeter{ctx: r.Context(), left: baseSteps + stepsPerItem*len(items)}
	if meter.patternSize, err = patternSize(expression); err != nil {
		return nil, err
	}
	defer func() {
		switch p := recover().(type) {
		case nil:
		case filterStopped:
			err = p.err
		default:
			// The library panics if an operator does not fit a field's type.
			err = badRequest("filter: an operator cannot be applied to the type of its field: %v", p)
		}
	}()
	evaluator, err := bexpr.CreateEvaluator(expression, bexpr.WithMaxExpressions(maxFilterSteps), bexpr.WithHookFn(meter.visit))
	if err != nil {
		return nil, badRequest("filter: %v", err)
	}
	for _, item := range items {
		match, err := evaluator.Evaluate(item)
		if err != nil {
			return nil, badRequest("filter: %v", err)
		}
		if match {
			out = append(out, item)
		}
	}
	return out, nil
}

const (
	quoted      = `"[^"]*"|` + "`[^`]*`"
	operand     = `(?:` + quoted + `|[^\s()"]+)`
	checksField = `\bChecks\.[A-Z]\w*`
)

// checksClause matches a comparison that involves a field of Checks. It also matches every quoted
// string outside such a comparison, so that text inside quotes is never mistaken for one.
var checksClause = regexp.MustCompile(`(` + checksField + `\s*(?:==|!=|(?:not\s+)?(?:contains|matches)|is(?:\s+not)?)\s*` + operand +
	`|` + operand + `\s+(?:not\s+)?in\s+` + checksField + `)|` + quoted)

// expandChecksClauses rewrites comparisons such as Checks.Status == warning to explicit "any"
// expressions, because in Consul such a comparison is true if it is true for at least one check.
func expandChecksClauses(expression string) string {
	return checksClause.ReplaceAllStringFunc(expression, func(clause string) string {
		if checksClause.FindStringSubmatch(clause)[1] == "" {
			return clause
		}
		at := 0
		if !strings.HasPrefix(clause, "Checks.") {
			at = strings.LastIndex(clause, "Checks.")
		}
		return "(any Checks as c { " + clause[:at] + "c" + clause[at+len("Checks"):] + " })"
	})
}
