package v3json

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"
)

func TestARequestOfEmptyObjectsIsNotDecoded(t *testing.T) {
	const many = 10 * fewObjects
	for text, want := range map[string]error{
		`{"compare":[` + strings.Repeat(`{},`, many) + `{}]}`:                                                      errEmptyObjects,
		`{"success":[` + strings.Repeat(`{"requestRange":{}},`, fewObjects/4) + `{}]}`:                             nil,
		`{"success":[` + strings.Repeat(`{"requestRange":{"key":"YQ=="}},`, many) + `{}]}`:                         nil,
		`{"key":"a","value":"` + strings.Repeat(`{}\"`, many) + `"}`:                                               nil,
		`{"key":"a","value":"` + strings.Repeat(`\\`, many) + `","compare":[` + strings.Repeat(`{},`, many) + `{}`: errEmptyObjects,
	} {
		for name, r := range map[string]io.Reader{"whole": strings.NewReader(text), "a byte at a time": iotest.OneByteReader(strings.NewReader(text))} {
			if _, err := io.Copy(io.Discard, &body{ReadCloser: io.NopCloser(r), maxBytes: 1 << 30}); !errors.Is(err, want) {
				t.Errorf("%.40s…, %s: %v, want %v", text, name, err, want)
			}
		}
	}
}
