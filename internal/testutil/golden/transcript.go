// Package golden runs transcript tests against the APIs that read the service registry. A
// transcript is a file of steps, each followed by its complete expected output, indented by a tab.
// A line that begins with # describes the behaviour that the next steps test.
//
// To add a case, write its steps, run the test with -transcribe, and review the output that was
// added to the file. Only tests import this package.
package golden

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
)

var transcribe = flag.Bool("transcribe", false, "write what each step prints into the transcripts")

// Play runs each transcript file that matches pattern, inside a testing/synctest bubble. For each
// file, it calls the argument begin to get a function. That function must execute one step and
// return the step's output.
func Play(t *testing.T, pattern string, begin func(t *testing.T) func(step string) string) {
	t.Helper()
	paths, err := filepath.Glob(pattern)
	if len(paths) == 0 {
		t.Fatalf("no transcript matches %s (%v)", pattern, err)
	}
	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { play(t, path, begin(t)) })
		})
	}
}

func play(t *testing.T, path string, take func(step string) string) {
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var played strings.Builder
	lines, about := strings.Split(strings.TrimSpace(string(text)), "\n"), ""
	for i := 0; i < len(lines); {
		step, at, got, want := lines[i], i+1, "", ""
		for i++; i < len(lines) && strings.HasPrefix(lines[i], "\t"); i++ {
			want += lines[i] + "\n"
		}
		if strings.HasPrefix(step, "#") {
			about = step
		} else if step != "" {
			for line := range strings.Lines(take(step)) {
				got += "\t" + strings.TrimSpace(line) + "\n"
			}
		}
		if got != want && !*transcribe {
			t.Fatalf("%s:%d\n%s\n%s\n%swant\n%s", path, at, about, step, got, want)
		}
		played.WriteString(step + "\n" + got)
	}
	if *transcribe {
		if err := os.WriteFile(path, []byte(played.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}
