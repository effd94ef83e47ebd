package registrar

import (
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
)

func TestTheExampleOfChecksIsValid(t *testing.T) {
	page, err := os.ReadFile("../docs/guides/checks.md")
	if err != nil {
		t.Fatal(err)
	}
	if c := config(t, strings.TrimPrefix(strings.Split(string(page), "```")[1], "yaml")); len(c.Services) == 0 {
		t.Error("the example has no service")
	}
}

// The example on the documentation page must parse and must contain every field.
func TestTheConfigurationPageIsTrueAndComplete(t *testing.T) {
	page, err := os.ReadFile("../docs/guides/registrar.md")
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(page), "```yaml\n")
	example, _, found := strings.Cut(rest, "```")
	if !found {
		t.Fatal("the page has no example")
	}
	if _, err := Parse([]byte(example), func(c *Config) { c.Services[0].Trust = TrustRoot }); err != nil {
		t.Errorf("the page's example: %v", err)
	}
	var walk func(typ reflect.Type, path string)
	walk = func(typ reflect.Type, path string) {
		for typ.Kind() == reflect.Slice || typ.Kind() == reflect.Pointer {
			typ = typ.Elem()
		}
		if typ.Kind() != reflect.Struct {
			return
		}
		for field := range typ.Fields() {
			key, _, _ := strings.Cut(field.Tag.Get("yaml"), ",")
			if key == "" || key == "-" {
				continue
			}
			if !regexp.MustCompile(`(?m)^[ -]*` + key + `:`).MatchString(example) {
				t.Errorf("the page doesn't name %s%s", path, key)
			}
			walk(field.Type, path+key+".")
		}
	}
	walk(reflect.TypeFor[Config](), "")
}
