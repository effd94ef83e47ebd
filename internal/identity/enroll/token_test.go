package enroll

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
)

func sampleToken() Token {
	return NewToken(Sum([]byte("ca")), Agent, "web-1", []string{"10.0.0.1:2379", "[::1]:2379", "m.example:2379"})
}

func TestTokenSurvivesEncoding(t *testing.T) {
	withPurpose := NewToken(Sum(nil), Link, "", []string{"a:1"})
	withPurpose.Purpose = "copy-eu"
	for _, want := range []Token{sampleToken(), withPurpose} {
		if got, err := ParseToken(want.Encode()); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %#v, %v; want %#v", got, err, want)
		}
		if got := fmt.Sprintf("%v %+v", want, &want); got != want.String()+" "+want.String() {
			t.Errorf("the token is printed as %s", got)
		}
	}
}

func TestEveryTruncationAndTypoIsDetected(t *testing.T) {
	text := sampleToken().Encode()
	for n := 1; n < len(text); n++ {
		if _, err := ParseToken(text[:n]); !errors.Is(err, ErrDamagedToken) {
			t.Errorf("the first %d bytes: got %v, want ErrDamagedToken", n, err)
		}
	}
	for i := len(tokenPrefix); i < len(text); i++ {
		typo := "A"
		if text[i] == 'A' {
			typo = "B"
		}
		if _, err := ParseToken(text[:i] + typo + text[i+1:]); !errors.Is(err, ErrDamagedToken) {
			t.Errorf("a typo at %d: got %v, want ErrDamagedToken", i, err)
		}
	}
}

func TestParseTokenNamesTheProblem(t *testing.T) {
	text := sampleToken().Encode()
	for name, c := range map[string]struct {
		text string
		want error
	}{
		"empty":         {"", ErrNotToken},
		"k3s":           {"K10abc::server:def", ErrNotToken},
		"too long":      {text + strings.Repeat("A", MaxToken), ErrNotToken},
		"newer version": {strings.Replace(text, "muster1", "muster12", 1), ErrNewerToken},
		"newer kind":    {NewToken(Sum(nil), "robot", "", []string{"a:1"}).Encode(), ErrNewerToken},
		"no address":    {NewToken(Sum(nil), Client, "", nil).Encode(), ErrDamagedToken},
		"no port":       {NewToken(Sum(nil), Client, "", []string{"a"}).Encode(), ErrDamagedToken},
		"twice":         {text + "\n" + text, ErrDamagedToken},
	} {
		if _, err := ParseToken(c.text); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}

func FuzzParseToken(f *testing.F) {
	for _, seed := range []string{sampleToken().Encode(), "muster1.", "muster2.x", ""} {
		f.Add(seed, "link/copy-eu us a:1")
	}
	f.Fuzz(func(t *testing.T, text, fields string) {
		// The second text has a valid checksum, which lets arbitrary fields reach the parser.
		for _, text := range []string{text, NewToken(Sum(nil), Kind(fields), "", []string{"a:1"}).Encode(), NewToken(Sum(nil), Client, fields, nil).Encode()} {
			token, err := ParseToken(text)
			if err != nil {
				if !errors.Is(err, ErrNotToken) && !errors.Is(err, ErrDamagedToken) && !errors.Is(err, ErrNewerToken) {
					t.Fatalf("unexpected error %v", err)
				}
				continue
			}
			if again, err := ParseToken(token.Encode()); err != nil || !reflect.DeepEqual(again, token) || len(token.Addresses) == 0 {
				t.Fatalf("%#v became %#v, %v", token, again, err)
			}
		}
	})
}
