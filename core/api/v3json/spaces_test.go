package v3json

import "testing"

func TestOnlySpacesBetweenTokensAreDropped(t *testing.T) {
	const in, want = `{"a b": "c \" d\\", "e": [1, 2]}`, `{"a b":"c \" d\\","e":[1,2]}`
	if got := string(dropSpaces([]byte(in))); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
