package consuljson

import (
	"cmp"
	"fmt"
)

const noMesh = "Muster has no service mesh: remove the field"

// remedies explains the fields of Consul that Muster refuses, by normalized name.
var remedies = map[string]string{
	"connect":           noMesh,
	"proxy":             noMesh,
	"kind":              noMesh,
	"partition":         "Muster has no admin partitions: use a namespace",
	"dockercontainerid": "use args in a local service file, or the container's own health check",
	"h2ping":            "use a grpc, http or tcp check",
	"osservice":         "use args in a local service file",
	"aliasnode":         "use alias_service alone, with the name of the service",
}

// unsupported returns the error for a refused field. key is the field's name as it was written.
func unsupported(key, name string) error {
	return fmt.Errorf("%.64q is not supported: %s", key, cmp.Or(remedies[name], "docs/reference/consul.md lists the fields of services and checks"))
}

// isDefault reports whether an unsupported field only spells out Consul's default.
func isDefault(name string, value any) bool {
	text, _ := value.(string)
	return name == "kind" && text == "typical" || name == "partition" && text == "default"
}
