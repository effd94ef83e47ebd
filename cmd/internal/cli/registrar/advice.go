package registrar

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// withSafeRemedy replaces the remedy of a refused enrollment if that is a token for the node's name.
// Such a token revokes the name's holder, which is usually the host's agent. A registrar cannot find
// out whether the holder runs, because it has no access to the cluster and may be in a container.
func withSafeRemedy(err error, node string) error {
	refusal, ok := errors.AsType[*enroll.Refusal](err)
	if !ok {
		return err
	}

	// A refusal's code does not show whether the name is in use, so this depends on its text.
	cause, remedy, _ := strings.Cut(refusal.Message, ": ")
	takesName := regexp.MustCompile(`--name ` + regexp.QuoteMeta(node) + `[ ']`).MatchString(remedy)
	isRevoked := strings.HasPrefix(remedy, "to enroll it again")
	if !takesName || isRevoked {
		return err
	}

	return fmt.Errorf("cannot enroll as %s: %s: if this host runs 'muster agent', omit the token and the endpoints, "+
		"so that the registrar uses that agent; beside another registrar, use the same --data-dir; "+
		"on another host, choose another --node. A token made with --name revokes the name's holder",
		enroll.User(enroll.Agent, node), cause)
}
