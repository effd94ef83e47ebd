package template

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"strings"

	"go.yaml.in/yaml/v4"

	"github.com/musterhq/muster/internal/files/yamlfile"
)

// This file has the template functions that convert between values and text.

func text(b []byte, err error) (string, error) { return string(b), err }

func parser(unmarshal func([]byte, any) error) func(string) (any, error) {
	return func(s string) (v any, err error) {
		err = unmarshal([]byte(cmp.Or(s, "{}")), &v)
		return v, err
	}
}

// unmarshalYAML reads values by the rules of YAML 1.1, as consul-template does: a plain "no" is
// false, and a date is text. Like toYAML, it needs about 1 GB for a list of 700,000 items.
func unmarshalYAML(data []byte, out any) error {
	var doc yaml.Node
	if err := yamlfile.Unmarshal(data, &doc); err != nil || doc.IsZero() {
		return err
	}
	if err := checkKeys(&doc); err != nil {
		return err
	}
	retag(&doc)
	return doc.Load(out, yaml.WithUniqueKeys(false))
}

var errRepeatedKey = errors.New("a mapping has the same key twice")

// checkKeys returns errRepeatedKey if a mapping below n repeats a key. It replaces the library's
// check, which compares all pairs of keys and keeps an error for each equal pair.
func checkKeys(n *yaml.Node) error {
	type key struct {
		kind yaml.Kind
		text string
	}
	seen := map[key]bool{}
	for i, child := range n.Content {
		if n.Kind == yaml.MappingNode && i%2 == 0 {
			k := key{child.Kind, child.Value}
			if seen[k] {
				return errRepeatedKey
			}
			seen[k] = true
		}
		if err := checkKeys(child); err != nil {
			return err
		}
	}
	return nil
}

var oldBooleans = map[string]string{
	"y": "true", "Y": "true", "yes": "true", "Yes": "true", "YES": "true", "on": "true", "On": "true", "ON": "true",
	"n": "false", "N": "false", "no": "false", "No": "false", "NO": "false", "off": "false", "Off": "false", "OFF": "false",
}

// retag gives the plain scalars below n their types in YAML 1.1. The keys of mappings stay text, so
// that templates can use them as field names.
func retag(n *yaml.Node) {
	if n.Kind == yaml.ScalarNode && n.Style == 0 {
		if b, ok := oldBooleans[n.Value]; ok {
			n.Tag, n.Value = "!!bool", b
		} else if n.ShortTag() == "!!timestamp" {
			n.Tag = "!!str"
		}
	}
	for i, child := range n.Content {
		if n.Kind != yaml.MappingNode || i%2 == 1 {
			retag(child)
		}
	}
}

func toJSONPretty(v any) (string, error) {
	if err := checkNesting(v); err != nil {
		return "", err
	}
	return text(json.MarshalIndent(v, "", "  "))
}

func toYAML(v any) (string, error) {
	if err := checkNesting(v); err != nil {
		return "", err
	}
	var b strings.Builder
	e := yaml.NewEncoder(&b)
	e.SetIndent(2)
	e.CompactSeqIndent()
	err := errors.Join(e.Encode(v), e.Close())
	return strings.TrimSpace(b.String()), err
}

// unescapedJSON returns a function that writes JSON without escaping '<', '>' and '&'.
func unescapedJSON(indent string) func(any) (string, error) {
	return func(v any) (string, error) {
		if indent != "" && deeperThan(maxNesting, v) {
			return "", errNesting
		}
		var b strings.Builder
		e := json.NewEncoder(&b)
		e.SetEscapeHTML(false)
		e.SetIndent("", indent)
		err := e.Encode(v)
		return strings.TrimSuffix(b.String(), "\n"), err
	}
}

func hmacSHA256Hex(message, key string) string {
	h := hmac.New(sha256.New, []byte(key))
	h.Write([]byte(message))
	return hex.EncodeToString(h.Sum(nil))
}
