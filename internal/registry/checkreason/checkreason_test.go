package checkreason

import (
	"encoding/json"
	"os"
	"strings"
	"testing"
)

func TestShortenChangesOnlyTheBodyOfAnHTTPCheck(t *testing.T) {
	data, err := os.ReadFile("testdata/cases.json")
	if err != nil {
		t.Fatal(err)
	}
	var cases []struct{ Name, Reason, Want string }
	if err := json.Unmarshal(data, &cases); err != nil || len(cases) == 0 {
		t.Fatalf("got %d cases and the error %v", len(cases), err)
	}

	for _, c := range cases {
		if got := Shorten(c.Reason); got != c.Want {
			t.Errorf("%s: got %q, want %q", c.Name, got, c.Want)
		}
		if got := Shorten(c.Want); got != c.Want {
			t.Errorf("%s: shortening again gives %q, want %q", c.Name, got, c.Want)
		}
	}
}

// A list calls Shorten for each failing instance.
func BenchmarkShorten(b *testing.B) {
	reason := "http: 503 from http://10.0.0.1:8080/health: <!DOCTYPE html> " + strings.Repeat("<p>text</p> ", 37)
	b.ReportAllocs()
	for b.Loop() {
		Shorten(reason)
	}
}
