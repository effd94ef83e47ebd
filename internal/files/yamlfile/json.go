package yamlfile

import (
	"bytes"
	"encoding/json"
	"fmt"
	"unicode/utf8"

	"go.yaml.in/yaml/v4"
)

// parseJSON parses data as JSON and returns it as YAML nodes, or false if data is not valid JSON.
// It is needed because the YAML library rejects or alters some JSON: surrogate escapes, long keys,
// tabs, line breaks before a colon, and several control characters.
func parseJSON(data []byte) (*yaml.Node, bool) {
	if !json.Valid(data) || !utf8.Valid(data) {
		return nil, false
	}
	d := json.NewDecoder(bytes.NewReader(data))
	d.UseNumber()
	doc := &yaml.Node{Kind: yaml.DocumentNode, Line: 1}
	open := []*yaml.Node{doc}
	for line, offset := 1, int64(0); ; {
		token, err := d.Token()
		if err != nil {
			return doc, true // data is valid JSON, so the error means end of input
		}
		line += bytes.Count(data[offset:d.InputOffset()], []byte("\n"))
		offset = d.InputOffset()
		n := &yaml.Node{Kind: yaml.ScalarNode, Line: line}
		switch token {
		case json.Delim('}'), json.Delim(']'):
			open = open[:len(open)-1]
			continue
		case json.Delim('{'):
			n.Kind = yaml.MappingNode
		case json.Delim('['):
			n.Kind = yaml.SequenceNode
		case nil:
			n.Tag, n.Value = "!!null", "null"
		default:
			n.Value = fmt.Sprint(token)
			if _, quoted := token.(string); quoted {
				n.Tag, n.Style = "!!str", yaml.DoubleQuotedStyle
			}
		}
		parent := open[len(open)-1]
		parent.Content = append(parent.Content, n)
		if n.Kind != yaml.ScalarNode {
			open = append(open, n)
		}
	}
}
