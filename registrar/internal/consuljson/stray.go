package consuljson

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/typo"
)

// telltales lists the fields of which every service and check has at least one.
const telltales = "name serviceid http tcp udp grpc ttl args script aliasservice"

// findStray returns an error that names the unknown top-level keys that are parts of definitions.
// Skipping such a key would register a service without its check, or make a service's check the
// whole host's. Any other unknown key may be a comment or a setting of a newer Consul.
func findStray(tree map[string]any, unknown []string, hasService bool) error {
	var blocks, fields []string
	for _, key := range unknown {
		switch name := fieldName(key); {
		case strings.HasPrefix(key, "_"): // JSON has no other comments
			// A service that is commented out would leave its check behind.
			if _, isText := tree[key].(string); !isText && !hasService && strings.Contains(name, "service") {
				blocks = append(blocks, key)
			}
		case hasService && (name == "name" || name == "notes"): // they only describe the file
		case hasField[Check](name) || hasField[Service](strings.TrimPrefix(name, "service")):
			fields = append(fields, key)
		case isMisspelledBlock(name) || holdsDefinition(tree[key]):
			blocks = append(blocks, key)
		}
	}

	switch {
	case len(fields) > 0 && !hasService:
		return fmt.Errorf("%w; its top level has a definition's fields %.64q", ErrNoDefinition, fields)
	case len(fields) > 0:
		return fmt.Errorf("the fields %.64q are outside any definition: move them into a service or a check", fields)
	case len(blocks) > 0:
		return fmt.Errorf("unknown key %.64q: use service, services, check or checks", blocks[0])
	}
	return nil
}

// isGiven reports whether the value of a key has at least one definition.
func isGiven(v any) bool {
	list, isList := v.([]any)
	return v != nil && (!isList || len(list) > 0)
}

func hasField[T any](name string) bool {
	_, ok := reflect.TypeFor[T]().FieldByNameFunc(func(field string) bool { return strings.EqualFold(field, name) })
	return ok
}

func isMisspelledBlock(name string) bool {
	isClose := func(block string) bool { return typo.Distance(name, block) <= 1 }
	return slices.ContainsFunc([]string{"service", "services", "check", "checks"}, isClose)
}

// holdsDefinition reports whether v looks like a definition or a list of definitions.
func holdsDefinition(v any) bool {
	if list, ok := v.([]any); ok {
		return slices.ContainsFunc(list, holdsDefinition)
	}
	object, _ := v.(map[string]any)
	for key := range object {
		if isListed(telltales, fieldName(key)) {
			return true
		}
	}
	return false
}
