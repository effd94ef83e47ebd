package hostrecord

import (
	"encoding/json"
	"fmt"
	"runtime"
	"sync"
	"weak"

	"github.com/musterhq/muster/internal/registry/consuldef"
)

// NodeCheckPrefix begins the keys under which an instance's health lists the checks of its node. The
// rest of such a key is the check's ID. The IDs of an instance's own checks are DNS labels, so the
// two cannot collide. Readers that do not know the prefix count the checks like any other.
const NodeCheckPrefix = "node:"

// ExternalOwner is the owner of the instances that were registered through Consul's catalog API.
// It is not a DNS label, so no agent has this name.
const ExternalOwner = "consul:catalog"

// MaxDetails is the maximum size of encoded Details. Readers ignore larger ones.
const MaxDetails = 64 << 10

// MaxChecks is the maximum number of checks in Details. Readers may ignore further ones.
const MaxChecks = 128

// Details holds what Consul's API shows of a node besides its address.
type Details struct {
	// Name is the node's name as it was given. It is set only if it differs from the stored name.
	Name string `json:"name,omitempty"`
	// Addr is an external node's address as it was given, if that differs from the stored address.
	Addr     string             `json:"addr,omitempty"`
	Locality consuldef.Locality `json:"locality,omitzero"`
	// External is set for a node that was registered through Consul's catalog API. Such a node has
	// no agent and no Host record, and never expires. ID is the ID that it was given, if any.
	External bool              `json:"external,omitempty"`
	ID       string            `json:"id,omitempty"`
	Meta     map[string]string `json:"meta,omitempty"`
	Tagged   map[string]string `json:"tagged,omitempty"`
	// Checks lists the node's own checks, sorted by ID.
	Checks []Check `json:"checks,omitempty"`
	// Maintenance is the reason for the node's maintenance, or nil. A catalog derives it from the
	// node's override, and ignores the stored value.
	Maintenance *string `json:"maintenance,omitempty"`
}

// A Check is the state of a node's check.
type Check struct {
	ID     string `json:"id"`
	Name   string `json:"name,omitempty"`
	Type   string `json:"type,omitempty"`
	Notes  string `json:"notes,omitempty"`
	Status string `json:"status"` // passing, warning or critical
	// Output is the output of the result that last changed Status.
	Output string `json:"output,omitempty"`
	// Definition is set only for an external node.
	Definition *consuldef.Definition `json:"def,omitempty"`
}

// CheckType returns the value of Check.Type for the name of a registry.CheckKind.
func CheckType(kind string) string {
	if kind == "exec" {
		return "script"
	}
	return kind
}

// Encode returns d in JSON, or nil if d is nil or empty.
func (d *Details) Encode() []byte {
	data, _ := json.Marshal(d) // strings always marshal
	if d == nil || len(data) == len("{}") {
		return nil
	}
	return data
}

// shared holds the results of ShareDetails that are alive, by their encoding.
var shared = struct {
	sync.Mutex
	byValue map[string]weak.Pointer[Details]
}{byValue: map[string]weak.Pointer[Details]{}}

// ShareDetails decodes the result of [Details.Encode]. Equal inputs yield the same pointer, so that
// callers can compare pointers. The result must not be modified. It is nil if the input is empty,
// malformed or too large.
func ShareDetails(data []byte) *Details {
	if len(data) == 0 || len(data) > MaxDetails {
		return nil
	}
	shared.Lock()
	defer shared.Unlock()
	if d := shared.byValue[string(data)].Value(); d != nil {
		return d
	}
	d, key := new(Details), string(data)
	if json.Unmarshal(data, d) != nil {
		return nil
	}
	shared.byValue[key] = weak.Make(d)
	runtime.AddCleanup(d, forgetDetails, key)
	return d
}

func forgetDetails(key string) {
	shared.Lock()
	defer shared.Unlock()
	if shared.byValue[key].Value() == nil {
		delete(shared.byValue, key)
	}
}

// NodeCheckReason returns the reason in the health of an instance whose worst check is the node
// check with the given ID. It omits the check's output, because each change of the reason is a
// write for each instance.
func NodeCheckReason(id string) string {
	return fmt.Sprintf("%s%.24s: a check of the node is failing", NodeCheckPrefix, id)
}
