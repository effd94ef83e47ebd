package consuljson

import (
	"bytes"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/files/textfile"
	"github.com/musterhq/muster/internal/registry/consuldef"
)

// A ConfigFile is a file of Consul's configuration directory, split into its two kinds of content.
type ConfigFile struct {
	// Definitions holds the services and checks, as JSON for [ParseFile], or nil if the file has
	// none. It holds neither tokens nor settings, which include secrets.
	Definitions []byte
	// Settings lists the names of the settings of Consul's agent in the file.
	Settings []string
	// Significant lists the settings that are not known to be harmless.
	Significant []consuldef.Setting
	// Unknown lists the other keys. Each is misspelled, or is a setting of a newer Consul.
	Unknown []string
	// Stray is not nil if an unknown key is a part of a definition, which Definitions then lacks.
	Stray error
	// Blank is set if the file has no content, not even a comment.
	Blank bool
}

// ErrNoDefinition means that a file has neither definitions nor only the settings of Consul's agent.
var ErrNoDefinition = errors.New(`the file defines no service: use Consul's format {"service": …}, or rename the file to end in .yaml to use Muster's format`)

// SplitConfig decodes a configuration file. As in Consul, an HCL file may also contain JSON.
func SplitConfig(data []byte, isHCL bool) (file ConfigFile, err error) {
	text := textfile.Decode(data)
	var tree map[string]any
	trimmed := bytes.TrimSpace(text)
	if isHCL = isHCL && !bytes.HasPrefix(trimmed, []byte("{")); isHCL {
		tree, err = decodeHCL(text)
	} else {
		err = Unmarshal(text, &tree)
	}
	if err != nil {
		return file, err
	}
	file.Blank = len(trimmed) == 0 || !isHCL && len(tree) == 0
	definitions := map[string]any{}
	for _, key := range slices.Sorted(maps.Keys(tree)) {
		switch name := strings.ToLower(key); {
		case name == "service" || name == "services" || name == "check" || name == "checks":
			definitions[name] = flattenEach(tree[key])
			dropTokens(definitions[name])
		case isListed(known, name):
			setting := map[string]any{"value": tree[key]}
			flattenFields(setting)
			file.Settings = append(file.Settings, name)
			file.Significant = append(file.Significant, significant(name, setting["value"])...)
		default:
			file.Unknown = append(file.Unknown, key)
		}
	}
	file.Stray = findStray(tree, file.Unknown, isGiven(definitions["service"]) || isGiven(definitions["services"]))
	// An unknown key among known ones is probably a setting of a newer Consul.
	if len(definitions) == 0 && (file.Stray != nil || (len(file.Unknown) > 0 && len(file.Settings) == 0)) {
		return file, ErrNoDefinition
	}
	if len(definitions) == 0 {
		return file, nil
	}
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false) // CheckedServices does not unescape
	err = encoder.Encode(definitions)
	file.Definitions = out.Bytes()
	return file, err
}

// dropTokens removes Consul's ACL tokens, which have no use here, from a definition or a list of
// definitions.
func dropTokens(v any) {
	switch v := v.(type) {
	case []any:
		for _, item := range v {
			dropTokens(item)
		}
	case map[string]any:
		for key, field := range v {
			switch strings.ToLower(key) {
			case "token":
				delete(v, key)
			case "check", "checks":
				dropTokens(field)
			}
		}
	}
}

// flattenEach applies flattenFields to a definition or to each one in a list.
func flattenEach(v any) any {
	switch v := v.(type) {
	case map[string]any:
		flattenFields(v)
	case []any:
		for _, item := range v {
			flattenEach(item)
		}
	}
	return v
}

// flattenFields replaces each list of objects with one object, except in the fields that really
// hold lists. HCL has no other form for an object, and Consul accepts that form in JSON too.
func flattenFields(object map[string]any) {
	for key, v := range object {
		list, _ := v.([]any)
		isOther := func(item any) bool { _, ok := item.(map[string]any); return !ok }
		isList := slices.Contains([]string{"check", "checks", "ports"}, strings.ToLower(key))
		if len(list) > 0 && !isList && !slices.ContainsFunc(list, isOther) {
			merged := map[string]any{}
			for _, item := range list {
				maps.Copy(merged, item.(map[string]any))
			}
			v = merged
		}
		object[key] = flattenEach(v)
	}
}
