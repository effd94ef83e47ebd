package template

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// This file has the template functions that build maps.

func byTag(list any) (map[string][]any, error) {
	groups := map[string][]any{}
	add := func(item any, tags []string) {
		for _, tag := range tags {
			groups[tag] = append(groups[tag], item)
		}
	}
	switch list := list.(type) {
	case nil:
	case []instance:
		for _, i := range list {
			add(i, i.Tags)
		}
	case []summary:
		for _, s := range list {
			add(s, s.Tags)
		}
	default:
		return nil, errors.New("expected the result of the 'service' or 'services' function")
	}
	return groups, nil
}

// byKey groups pairs by the first segment of their keys.
func byKey(pairs []pair) map[string]map[string]pair {
	groups := map[string]map[string]pair{}
	for _, p := range pairs {
		if folder, rest, ok := strings.Cut(p.Key, "/"); ok {
			if groups[folder] == nil {
				groups[folder] = map[string]pair{}
			}
			p.Key = rest
			groups[folder][rest] = p
		}
	}
	return groups
}

func byPort(list []instance) map[int][]instance {
	groups := map[int][]instance{}
	for _, i := range list {
		groups[i.Port] = append(groups[i.Port], i)
	}
	return groups
}

var notInGroupName = lazyregexp.New(`[^\w-]`)

// byMeta groups instances by the values of the comma-separated metadata keys. A key with the suffix
// "|int" has numeric values, which are padded with zeros so that the groups sort by number.
func byMeta(keys string, list []instance) (map[string][]instance, error) {
	groups := map[string][]instance{}
	for _, i := range list {
		var parts []string
		for key := range strings.SplitSeq(keys, ",") {
			key, numeric := strings.CutSuffix(key, "|int")
			if !numeric {
				parts = append(parts, cmp.Or(i.ServiceMeta[key], "_no_"+key+"_"))
				continue
			}
			n, err := strconv.Atoi(cmp.Or(i.ServiceMeta[key], "0"))
			if err != nil {
				return nil, fmt.Errorf("the metadata %q of the instance %s is not an integer", key, i.Instance)
			}
			parts = append(parts, fmt.Sprintf("%05d", n))
		}
		name := notInGroupName.ReplaceAllString(strings.Join(parts, "_"), "_")
		groups[name] = append(groups[name], i)
	}
	return groups, nil
}

// explode converts key-value pairs, sorted by key, to nested maps with one level for each path
// segment of the keys.
func explode(pairs []pair) (map[string]any, error) {
	root := map[string]any{}
	for _, p := range pairs {
		if err := nest(root, p.Key, p.Path, p.Value); err != nil {
			return nil, err
		}
	}
	return root, nil
}

// explodeMap is like explode for the entries of a map.
func explodeMap(flat map[string]any) (map[string]any, error) {
	root := map[string]any{}
	for _, key := range slices.Sorted(maps.Keys(flat)) {
		if err := nest(root, key, key, flat[key]); err != nil {
			return nil, err
		}
	}
	return root, checkNesting(root)
}

// nest stores value at a path in nested maps. Its errors refer to the path by the given name.
func nest(at map[string]any, path, name string, value any) error {
	if strings.Count(path, "/") >= maxNesting {
		return fmt.Errorf("key %.80q: %w", name, errNesting)
	}
	parts := strings.Split(path, "/")
	for _, part := range parts[:len(parts)-1] {
		if at[part] == nil {
			at[part] = map[string]any{}
		}
		inner, ok := at[part].(map[string]any)
		if !ok {
			return fmt.Errorf("%q in %q is both a key and a prefix of other keys", part, name)
		}
		at = inner
	}
	if last := parts[len(parts)-1]; last != "" {
		at[last] = value
	}
	return nil
}

// splitToMap splits s into items at itemSep, and each item into a key and a value at valueSep. It
// skips items without valueSep.
func splitToMap(itemSep, valueSep, s string) map[string]string {
	m := map[string]string{}
	for _, item := range split(itemSep, s) {
		if key, value, ok := strings.Cut(item, valueSep); ok {
			m[key] = value
		}
	}
	return m
}

// merger returns "mergeMap", which fills in the entries that are missing or empty in dst, or
// "mergeMapWithOverride", which replaces them all. As in consul-template, both modify dst.
func merger(override bool) func(dst, src map[string]any) (map[string]any, error) {
	return func(dst, src map[string]any) (map[string]any, error) {
		if dst == nil {
			dst = map[string]any{}
		}
		return dst, merge(dst, src, override, 0)
	}
}

// maxMergeDepth bounds the recursion of merge.
const maxMergeDepth = 100

func merge(dst, src map[string]any, override bool, depth int) error {
	if depth > maxMergeDepth {
		return fmt.Errorf("the maps are nested more than %d deep", maxMergeDepth)
	}
	for key, value := range src {
		inner, isMap := value.(map[string]any)
		if into, ok := dst[key].(map[string]any); ok && isMap && into != nil {
			if err := merge(into, inner, override, depth+1); err != nil {
				return err
			}
		} else if override || value != nil && isEmpty(dst[key]) {
			dst[key] = value
			if err := checkNesting(value); err != nil {
				return err
			}
		}
	}
	return nil
}

func isEmpty(x any) bool {
	v := reflect.ValueOf(x)
	return x == nil || v.IsZero() || (v.Kind() == reflect.Map || v.Kind() == reflect.Slice) && v.Len() == 0
}
