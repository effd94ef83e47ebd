package console

// The routes of a login URL. A member serves both with the method POST.
const (
	// CodesPath creates a [Code] for the caller.
	CodesPath = "/v1/console/codes"
	// LoginPath trades a code for a login token.
	LoginPath = "/v1/console/login"
)

// A Code logs a browser in once, at any member. All fields are empty if authentication is disabled.
type Code struct {
	Code string `json:"code,omitempty"`
	User string `json:"user,omitempty"`
	TTL  int    `json:"ttl,omitempty"` // in seconds
}

// URL returns the console's address at the member with the given base URL. The code is in the
// fragment, which a browser sends neither to proxies nor as a referrer.
func (c Code) URL(base string) string {
	if c.Code == "" {
		return base + Path
	}
	return base + Path + "#login=" + c.Code
}
