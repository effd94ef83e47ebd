package main

import "testing"

func TestWireHostsOfOneMemberSpreadOverTheOthers(t *testing.T) {
	orders := map[string]int{}
	for host := range 600 {
		r := newWireRing(&wireHost{hostState: &hostState{spec: hostSpec{Host: host}}, members: []string{"a", "b", "c"}})
		orders[r.address(0)+r.address(1)+r.address(2)]++
	}
	for _, order := range []string{"abc", "acb", "bac", "bca", "cab", "cba"} {
		if orders[order] != 100 {
			t.Errorf("%d hosts have the order %s, want 100", orders[order], order)
		}
	}
}
