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

	separate := "choose another name with --node or node.name"
	if refusal.Code != enroll.NameTaken {
		separate += ", and " + enroll.AskForRights(enroll.Agent, "")
	}
	return fmt.Errorf("cannot enroll as %s: %s: "+
		"if this host runs 'muster agent', add the service to that agent instead (--service or --services-dir); "+
		"beside another registrar, use the same --data-dir; "+
		"otherwise, %s. A token made with --name revokes the name's holder, so use one only if there is none "+
		"or its data directory is lost", enroll.User(enroll.Agent, node), cause, separate)
}
