package keyspace

import (
	"bytes"
	"encoding/json"
)

// Claims returns the fields "node" and "owner" of an instance record. For every record that
// registry.DecodeInstance accepts, the results equal the decoded fields, or are both empty. They
// are empty if JSON decoders could disagree, because one of the two fields is repeated or is also
// spelled in another case.
//
// Claims does not validate the rest of the record, because readers ignore an invalid one.
func Claims(record []byte) (node, owner string) {
	if len(record) == 0 || record[0] != '{' {
		return "", ""
	}
	var fields [2][]byte
	for s := skipSpace(record[1:]); len(s) > 0 && s[0] == '"'; {
		var name, value []byte
		name, s = cutValue(s)
		if len(s) == 0 || s[0] != ':' {
			return "", ""
		}
		value, s = cutValue(skipSpace(s[1:]))
		name = unquote(name)
		for i, want := range [...]string{"node", "owner"} {
			if len(name) != len(want) || !bytes.EqualFold(name, []byte(want)) {
				continue
			}
			if fields[i] != nil || string(name) != want {
				return "", ""
			}
			fields[i] = value
		}
		if len(s) == 0 || s[0] != ',' {
			break
		}
		s = skipSpace(s[1:])
	}
	return string(unquote(fields[0])), string(unquote(fields[1]))
}

func skipSpace(s []byte) []byte {
	for len(s) > 0 && (s[0] == ' ' || s[0] == '\n' || s[0] == '\t' || s[0] == '\r') {
		s = s[1:]
	}
	return s
}

// cutValue splits s after its first JSON value, and drops the space that follows the value.
func cutValue(s []byte) (value, rest []byte) {
	depth := 0
	for i := 0; i < len(s); i++ {
		switch s[i] {
		case '"':
			for i++; i < len(s) && s[i] != '"'; i++ {
				if s[i] == '\\' {
					i++
				}
			}
		case '{', '[':
			depth++
		case '}', ']':
			if depth--; depth < 0 {
				return s[:i], s[i:]
			}
		case ',', ':', ' ', '\n', '\t', '\r':
			if depth == 0 {
				return s[:i], skipSpace(s[i:])
			}
		}
	}
	return s, nil
}

// unquote returns the text of a JSON string, or nil for any other value.
func unquote(value []byte) []byte {
	if len(value) < 2 || value[0] != '"' || value[len(value)-1] != '"' {
		return nil
	}
	if bytes.IndexByte(value, '\\') < 0 {
		return value[1 : len(value)-1]
	}
	var text string
	if json.Unmarshal(value, &text) != nil {
		return nil
	}
	return []byte(text)
}
