package template

import (
	"fmt"
	"slices"
)

// maxNesting bounds the depth of the values that a template stores or writes with indentation.
// Printing a map that contains itself would overflow the stack, which ends the whole process, and
// indented text grows with the square of its depth.
const maxNesting = 200

var errNesting = fmt.Errorf("the value contains itself, or is nested more than %d deep: use a flatter value", maxNesting)

// checkNesting returns errNesting if v is nested too deeply. A function that stores a value in an
// existing map calls it afterwards, because any new cycle passes through that value.
func checkNesting(v any) error {
	if deeperThan(maxNesting, v) {
		return errNesting
	}
	return nil
}

func deeperThan(levels int, v any) bool {
	switch v := v.(type) {
	case scratch:
		return hasDeeper(levels, v)
	case map[string]any:
		return hasDeeper(levels, v)
	case map[any]any:
		return hasDeeper(levels, v)
	case []any:
		return levels == 0 || slices.ContainsFunc(v, func(item any) bool { return deeperThan(levels-1, item) })
	}
	return false
}

func hasDeeper[K comparable](levels int, m map[K]any) bool {
	for _, item := range m {
		if levels == 0 || deeperThan(levels-1, item) {
			return true
		}
	}
	return false
}
