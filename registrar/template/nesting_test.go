package template

import (
	"errors"
	"io"
	"strings"
	"testing"
	"text/template"
)

func TestCyclicAndDeepValuesAreRefused(t *testing.T) {
	const maps = `{{scratch.MapSet "a" "k" 1}}{{$a := scratch.Get "a"}}{{scratch.MapSet "b" "a" $a}}{{$b := scratch.Get "b"}}`
	nested := func(depth int) string {
		return `{{parseJSON "` + strings.Repeat("[", depth) + strings.Repeat("]", depth) + `"`
	}
	for text, want := range map[string]error{
		`{{scratch.MapSet "a" "self" $a}}`:                       errNesting,
		`{{scratch.MapSetX "a" "l" (scratch.MapValues "b")}}`:    errNesting,
		`{{scratch.Set "s" scratch}}`:                            errNesting,
		`{{$_ := mergeMap $a $b}}`:                               errNesting,
		`{{scratch.MapSet "b" "a/x" $a}}{{$_ := explodeMap $b}}`: errNesting,
		nested(maxNesting+1) + ` | toYAML}}`:                     errNesting,
		nested(maxNesting+1) + ` | toJSONPretty}}`:               errNesting,
		nested(maxNesting+1) + ` | toUnescapedJSONPretty}}`:      errNesting,
		nested(maxNesting) + ` | toYAML}}`:                       nil,
		`{{scratch.MapSet "b" "again" $a}}{{scratch | toYAML}}`:  nil,
	} {
		pad := scratch{}
		funcs := template.FuncMap{"scratch": func() scratch { return pad }}
		if err := must(parse("t", maps+text)).Funcs(funcs).Execute(io.Discard, nil); !errors.Is(err, want) {
			t.Errorf("%.80s: got %v, want %v", text, err, want)
		}
	}
}
