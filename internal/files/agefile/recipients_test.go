package agefile

import (
	"strings"
	"testing"

	"filippo.io/age"

	"github.com/musterhq/muster/internal/testutil/must"
)

func TestRecipientsMustBeOfOneKind(t *testing.T) {
	classic := must.Get(age.GenerateX25519Identity()).Recipient().String()
	hybrid := must.Get(age.GenerateHybridIdentity()).Recipient().String()
	for _, keys := range [][]string{{classic, hybrid}, {hybrid + "\n" + classic}} {
		if _, err := ParseRecipients(keys); err == nil || !strings.Contains(err.Error(), "cannot be combined") {
			t.Errorf("mixed recipients: got %v", err)
		}
	}
	for _, key := range []string{classic, hybrid} {
		if _, err := ParseRecipients([]string{key, key}); err != nil {
			t.Error(err)
		}
	}
}
