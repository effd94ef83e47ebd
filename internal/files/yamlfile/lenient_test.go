package yamlfile

import (
	"reflect"
	"testing"
)

func TestFilesThatEarlierReleasesReadAreAccepted(t *testing.T) {
	for file, want := range map[string]sample{
		"version: a\n# B\xfcro":             {Version: "a"},
		"version: Büro # B\xfcro\r\n":       {Version: "Büro"},
		"version: a\n# \x01\f\u0085x\u2028": {Version: "a"},
		"version: a\r\n\x1a":                {Version: "a"},
		"%YAML 1.2\n---\nversion: a":        {Version: "a"},
		`{"version": "\ud83d\ude00"}`:       {Version: "😀"},
		"version: 'a'#b\ntags: [c]#d":       {Version: "a", Tags: []string{"c"}},
		"version: a]#b\n# \xfc":             {Version: "a]#b"},
		"meta: {a:1,b:c:2, 'd:e'}":          {Meta: map[string]string{"a": "1", "b": "c:2", "d:e": ""}},
		"\xff\xfe#\x00\xfd\xff":             {}, // U+FFFD in UTF-16
		"rise: 100.0":                       {Rise: 100},
		"rise: 1.2e+02":                     {Rise: 120},
	} {
		var got sample
		v, err := Parse([]byte(file))
		if err == nil {
			err = v.Decode(&got)
		}
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: got %+v, %v; want %+v", file, got, err, want)
		}
	}
}

func TestRepairsNeverChangeAValue(t *testing.T) {
	for _, file := range []string{
		"version: B\xfcro", "tags: ['# B\xfcro']", "meta: {B\xfcro: a}", "version: |\n  # B\xfcro",
		"version: a\x01b", "tags: [a]#b\nversion: |\n  [c]#d", "rise: 1.5", "rise: 1e-1",
	} {
		var got sample
		v, err := Parse([]byte(file))
		if err == nil {
			err = v.Decode(&got)
		}
		if err == nil {
			t.Errorf("%q: got %+v; want an error", file, got)
		}
	}
}
