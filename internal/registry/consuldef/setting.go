package consuldef

// TagOverride names the Setting for a service with enable_tag_override. Its value is the ID.
const TagOverride = "service.enable_tag_override"

// A Setting is a setting of Consul's agent on which applications may depend.
type Setting struct {
	File string
	Name string // with its block, as in "dns_config.only_passing"
	// Value is empty for a list or a block. It may be a secret.
	Value string
}
