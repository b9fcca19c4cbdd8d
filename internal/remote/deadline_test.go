package remote

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestRenewalOfADeadline(t *testing.T) {
	for name, row := range map[string]struct {
		limit   time.Duration
		answers []error // the last one repeats
		want    []int   // the seconds of the renewals in the first 100
	}{
		"three times in a deadline":           {90 * time.Second, []error{nil}, []int{5, 35, 65, 95}},
		"sooner after a failure":              {90 * time.Second, []error{ErrLost, nil}, []int{5, 21, 51, 81}},
		"not so often that sshd locks us out": {9 * time.Second, []error{ErrAuth}, []int{5, 21, 37, 53, 69, 85}},
		"until the host has decided":          {90 * time.Second, []error{nil, ErrDecided}, []int{5, 35}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var got []int
				began := time.Now()
				ctx, interrupt := context.WithCancel(t.Context())
				stop := Deadline{Limit: row.limit}.Renew(ctx, 5*time.Second, func(context.Context) error {
					got = append(got, int(time.Since(began).Seconds()))
					return row.answers[min(len(got), len(row.answers))-1]
				})
				interrupt()
				time.Sleep(100 * time.Second) // the clock of synctest does not wait
				stop()
				time.Sleep(time.Hour) // no renewal may follow
				if !slices.Equal(got, row.want) {
					t.Errorf("renewed after %v seconds, want %v", got, row.want)
				}
			})
		})
	}
}
