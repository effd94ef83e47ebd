package consuljson

import (
	"cmp"
	"fmt"

	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/registrar"
)

// NodeCheck converts the definition of a check without a service. The registrar validates the
// result.
func (c Check) NodeCheck() (registrar.NodeCheckConfig, error) {
	c.CheckID = c.OwnID()
	check, err := c.config("")
	if err != nil {
		err = fmt.Errorf("check %q: %w", redact.Text(c.CheckID), err)
	}
	return registrar.NodeCheckConfig{ID: c.CheckID, Name: cmp.Or(c.Name, c.CheckID), Notes: c.Notes, Check: check}, err
}
