// Copied into etcd's robustness suite by tests/suites/etcd. The fault of some regression scenarios is a
// gofail point inside etcd. They get the nearest fault that can be made from outside. All have one member.

package failpoint

import (
	"context"
	"fmt"
	"testing"
	"time"

	"go.uber.org/zap"

	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// allFailpoints is filled before this runs, so the exploratory scenarios pick no substitute.
func init() {
	replace := func(original *Failpoint, name string, fault Failpoint) {
		*original = substitute{fault, name + " in place of " + (*original).Name()}
	}
	replace(&RaftBeforeSavePanic, "kill", KillFailpoint)
	replace(&DefragBeforeCopyPanic, "defragmentation then kill", killAfter{KillFailpoint, triggerDefrag{}})
	compact := triggerCompact{multiBatchCompaction: true}
	replace(&BatchCompactBeforeSetFinishedCompactPanic, "compaction then kill", killAfter{KillFailpoint, compact})
	replace(&SleepBeforeSendWatchResponse, "pause", pauseProcess{SleepBeforeSendWatchResponse})
}

type substitute struct {
	Failpoint
	name string
}

func (f substitute) Name() string {
	return f.name
}

type killAfter struct {
	Failpoint
	first trigger
}

func (f killAfter) Inject(ctx context.Context, t *testing.T, lg *zap.Logger, cluster *e2e.EtcdProcessCluster, start time.Time, ids identity.Provider) ([]report.ClientReport, error) {
	// The compaction gives up after a second if there are too few revisions yet.
	var reports []report.ClientReport
	for {
		made, err := f.first.Trigger(ctx, t, cluster.Procs[0], cluster, start, ids)
		reports = append(reports, made...)
		if err == nil {
			break
		}
		if ctx.Err() != nil {
			return reports, fmt.Errorf("before the kill: %w", err)
		}
		lg.Info("Retrying the request before the kill", zap.Error(err))
		time.Sleep(100 * time.Millisecond)
	}

	_, err := f.Failpoint.Inject(ctx, t, lg, cluster, start, ids)
	return reports, err
}

type pauseProcess struct {
	Failpoint
}

func (pauseProcess) Inject(_ context.Context, _ *testing.T, _ *zap.Logger, cluster *e2e.EtcdProcessCluster, _ time.Time, _ identity.Provider) ([]report.ClientReport, error) {
	member := cluster.Procs[0]
	if err := member.Pause(); err != nil {
		return nil, err
	}
	time.Sleep(time.Second)
	return nil, member.Resume()
}
