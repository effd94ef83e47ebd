package agent

import (
	"fmt"
	"strings"

	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

const suspectsPart = "suspects"

// maxListedSuspects limits the lines that suspects take in the status.
const maxListedSuspects = 100

// suspectsStatus says why each suspect instance gets traffic from this host, or gets none.
func (c *registryCache) suspectsStatus() partStatus {
	return partStatus{Name: suspectsPart, summarize: c.describeSuspects}
}

func (c *registryCache) describeSuspects() string {
	snapshot := c.catalog.Load().Snapshot()
	if snapshot == nil {
		return "unknown"
	}
	suspects := snapshot.Suspects()
	if len(suspects) == 0 {
		return "none"
	}

	var lines []string
	for _, s := range suspects[:min(len(suspects), maxListedSuspects)] {
		lines = append(lines, phrase.New("suspect."+s.Reason, "instance", s.Instance.Instance.Ref().String()).Text)
	}
	if more := len(suspects) - len(lines); more > 0 {
		lines = append(lines, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(lines, "\n")
}
