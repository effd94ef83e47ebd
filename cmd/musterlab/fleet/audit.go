package fleet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/registry"
)

// audit accounts for a plan's changes. It returns an error unless the members store the last version
// of each changed instance, and all hosts answer with it. The error says which side is wrong.
func (f *fleet) audit(ctx context.Context, changes []change) error {
	wrong, err := f.awaitTruth(ctx, f.patience)
	if err != nil {
		return err
	}
	var errs []error
	if wrong > 0 {
		errs = append(errs, fmt.Errorf("%d hosts still differ from the plan after %v", wrong, f.patience))
	}
	if f.members != nil {
		errs = append(errs, f.auditStore(ctx, changes))
	}
	return errors.Join(errs...)
}

func (f *fleet) auditStore(ctx context.Context, changes []change) error {
	changed := map[registry.Ref]instance{}
	for _, c := range changes {
		changed[c.Instance.ref()] = c.Instance
	}
	stored, err := registry.New(registry.Config{Store: f.members.admin}).Fetch(ctx,
		slices.Collect(maps.Keys(changed))...)
	if err != nil {
		return err
	}
	var lost []string
	for ref, i := range changed {
		version := -1
		if endpoints := stored[ref].Instance.Endpoints; len(endpoints) > 0 {
			_, version = splitPort(int(endpoints[0].Port))
		}
		if version != f.truth[i] {
			lost = append(lost, fmt.Sprintf("%s of host %d has version %d instead of %d", i.id(), i.host(), version, f.truth[i]))
		}
	}
	if len(lost) > 0 {
		return fmt.Errorf("the members lack the last change of %d instances: %s", len(lost), strings.Join(lost[:min(len(lost), 5)], "; "))
	}
	return nil
}
