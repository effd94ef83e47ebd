package config

import (
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
)

func TestFlagsAcceptLenientSyntax(t *testing.T) {
	var d time.Duration
	var b bool
	var ttl, limit int
	var small int8
	var quota int64
	var share float64
	f := pflag.NewFlagSet("", pflag.ContinueOnError)
	f.DurationVar(&d, "timeout", 0, "")
	f.BoolVar(&b, "hex", false, "")
	f.IntVar(&ttl, "ttl", 0, "")
	f.IntVar(&limit, "limit", 0, "")
	f.Int8Var(&small, "priority", 0, "")
	f.Int64Var(&quota, "quota-backend-bytes", 0, "")
	f.Float64Var(&share, "share", 0, "")
	f.String("name", "", "")
	Set(f)
	Set(f) // Set is idempotent
	for arg, want := range map[string]string{
		"timeout=5": "5s", "timeout=1m30s": "1m30s", "timeout=1h 30m": "1h30m0s", "timeout=2d": "48h0m0s", "timeout=1d12h": "36h0m0s", "timeout=0.5": "500ms",
		"timeout=soon": "expected a duration such as 5s", "timeout=5x": "expected a duration", "timeout=": "expected a duration", "timeout=999999999d": "expected a duration",
		"hex=yes": "true", "hex=OFF": "false", "hex=1": "true", "hex": "true", "hex=maybe": "expected true or false",
		"ttl=30": "30", "ttl=30s": "30", "ttl=5m": "300", "ttl=1.5s": "expected whole seconds",
		"limit=010": "10", "limit=0x10": "16", "limit=-1": "-1", "limit= 7 ": "7", "limit=0": "0", "limit=ten": "expected a whole number", "limit=1.5": "expected a whole number",
		"priority=-128": "-128", "priority=200": "200 is out of range",
		"quota-backend-bytes=2GiB": "2147483648", "quota-backend-bytes=512 KB": "512000", "quota-backend-bytes=1.5Mi": "1572864", "quota-backend-bytes=8g": "8000000000",
		"quota-backend-bytes=1048576": "1048576", "quota-backend-bytes=2 buckets": "expected a size in bytes, such as", "quota-backend-bytes=5ib": "expected a size in bytes",
		"share=0.8": "0.8", "share=80%": "expected a number",
		"name=5":                 "5",
		"timeout=99999d2500000h": "expected a duration", "timeout=2d-1h": "expected a duration",
	} {
		name, _, _ := strings.Cut(arg, "=")
		if err := f.Parse([]string{"--" + arg}); err != nil {
			if !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "--"+name) || strings.Contains(err.Error(), "strconv") {
				t.Errorf("--%s is refused with %v; want %s", arg, err, want)
			}
		} else if got := f.Lookup(name).Value.String(); got != want {
			t.Errorf("--%s is %s; want %s", arg, got, want)
		}
	}
	for arg, want := range map[string]string{"a:1,b:2": "a:1|b:2", " a:1 , b:2, ": "a:1|b:2", `a:1,"unix:///x,y"`: "a:1|unix:///x,y", "": ""} {
		var members []string
		g := pflag.NewFlagSet("", pflag.ContinueOnError)
		g.StringSliceVar(&members, "endpoints", []string{"127.0.0.1:2379"}, "")
		Set(g)
		if err := g.Parse([]string{"--endpoints", arg}); err != nil || strings.Join(members, "|") != want {
			t.Errorf("--endpoints %q is %q, %v; want %s", arg, members, err, want)
		}
	}
}

func TestPairsKeepTheQuotationMarksOfTheirValues(t *testing.T) {
	for typed, want := range map[string]map[string]string{
		`k="v"`:         {"k": `"v"`},
		`k=5"`:          {"k": `5"`},
		`k=["a","b"]`:   {"k": `["a","b"]`},
		`k="a=b"`:       {"k": `"a=b"`},
		`a="x",b="y"`:   {"a": `"x"`, "b": `"y"`},
		`"k=v"`:         {"k": "v"},
		`"k=a,b"`:       {"k": "a,b"},
		`"a=x,y",b=z`:   {"a": "x,y", "b": "z"},
		`"a=""x""",b=z`: {"a": `"x"`, "b": "z"},
		`k=a,b`:         {"k": "a,b"},
	} {
		fs := pflag.NewFlagSet("", pflag.ContinueOnError)
		got := fs.StringToString("meta", nil, "")
		Set(fs)
		if err := fs.Set("meta", typed); err != nil || !maps.Equal(*got, want) {
			t.Errorf("%s: got %q, %v; want %q", typed, *got, err, want)
		}
	}
}
