package config

import (
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

func TestBindPrecedence(t *testing.T) {
	for _, c := range []struct {
		args, environ []string
		want          string
	}{
		{nil, nil, "default"},
		{nil, []string{"B_DATA_DIR=b"}, "b"},
		{nil, []string{"A_DATA_DIR=a", "B_DATA_DIR=b"}, "a"},
		{nil, []string{"A_DATA_DIR=", "B_DATA_DIR=b"}, "b"},
		{nil, []string{"\ufeffA_DATA_DIR=a=1\r"}, "a=1"},
		{nil, []string{"A_DATA_DIR=\r"}, "default"},
		{[]string{"--data-dir="}, []string{"A_DATA_DIR=a"}, ""},
	} {
		fs := pflag.NewFlagSet("", pflag.ContinueOnError)
		dir := fs.String("data-dir", "default", "")
		if err := fs.Parse(c.args); err != nil {
			t.Fatal(err)
		}
		if err := Bind(fs, Prefixed(ParseEnv(c.environ).Get, "A_", "B_")); err != nil || *dir != c.want {
			t.Errorf("%q with %q: got %q, %v; want %q", c.args, c.environ, *dir, err, c.want)
		}
	}
}

func TestInvalidAndUnknownVariablesAreNamed(t *testing.T) {
	fs := pflag.NewFlagSet("", pflag.ContinueOnError)
	fs.Int("count", 0, "")
	fs.Duration("timeout", 0, "")
	Set(fs)
	env := ParseEnv([]string{"A_COUNT=x", "B_TIMEOUT=y", "B_TYPO=", "A_count=1", "HOME=/"})
	err := Bind(fs, Prefixed(env.Get, "A_", "B_"))
	for _, want := range []string{`A_COUNT="x": expected a whole number`, `B_TIMEOUT="y": expected a duration`} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v; want %s", err, want)
		}
	}
	if got, want := env.Unknown(fs, "A_", "B_"), []string{"A_count", "B_TYPO"}; !slices.Equal(got, want) {
		t.Errorf("unknown variables: got %q; want %q", got, want)
	}
}

func TestGetenvCleansVariablesFromWindowsFiles(t *testing.T) {
	t.Setenv("\ufeffMUSTER_TEST_DIR", "/data\r")
	if got := Getenv("MUSTER_TEST_DIR"); got != "/data" {
		t.Errorf("got %q", got)
	}
}
