package template

import (
	"errors"
	"io"
	"strings"
	"testing"
	"text/template"

	"github.com/musterhq/muster/internal/testutil/must"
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
		if err := must.Get(parse("t", maps+text)).Funcs(funcs).Execute(io.Discard, nil); !errors.Is(err, want) {
			t.Errorf("%.80s: got %v, want %v", text, err, want)
		}
	}
}

func TestExplodeRefusesAKeyWithTooManySegments(t *testing.T) {
	for segments, want := range map[int]error{maxNesting: nil, maxNesting + 1: errNesting, 1 << 20: errNesting} {
		tree, err := explode([]pair{{Key: strings.Repeat("/", segments-1) + "x", Value: "1"}})
		if !errors.Is(err, want) || checkNesting(tree) != nil {
			t.Errorf("%d segments: got %v, want %v and a result within the limit", segments, err, want)
		}
	}
}

func TestExplodeMapRefusesALongKeyBeforeBuildingIt(t *testing.T) {
	flat := map[string]any{strings.Repeat("/", 1<<16) + "x": 1}
	allocations := testing.AllocsPerRun(1, func() {
		if _, err := explodeMap(flat); !errors.Is(err, errNesting) {
			t.Errorf("got %v, want %v", err, errNesting)
		}
	})
	if allocations > 1<<15 {
		t.Errorf("got %v allocations, want far fewer than one for each segment", allocations)
	}
}
