// The objects that controllers, scheduler and kubelet write for a pod of a Deployment.

package main

import (
	"encoding/json"
	"fmt"

	coordination "k8s.io/api/coordination/v1"
	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const (
	hash = "5d8f7c6b94"
	uid  = "7b0e5c1a-3f42-4d69-8a17-c2e9d4f6b035"
)

func name(n int) string { return fmt.Sprintf("app-%s-%05d", hash, n) }

func node(n int) string { return fmt.Sprintf("%s-%d", *namespace, n) }

func pod(n int) *core.Pod {
	requests := core.ResourceList{"cpu": resource.MustParse("100m"), "memory": resource.MustParse("128Mi")}
	return &core.Pod{
		ObjectMeta: meta.ObjectMeta{
			Name: name(n), GenerateName: "app-" + hash + "-",
			Labels: map[string]string{"app": "app", "pod-template-hash": hash},
			OwnerReferences: []meta.OwnerReference{{
				APIVersion: "apps/v1", Kind: "ReplicaSet", Name: "app-" + hash, UID: uid,
				Controller: new(true), BlockOwnerDeletion: new(true),
			}},
		},
		Spec: core.PodSpec{Containers: []core.Container{
			{Name: "app", Image: "app:v1", Resources: core.ResourceRequirements{Requests: requests}},
		}},
	}
}

func binding(n int) *core.Binding {
	target := core.ObjectReference{Kind: "Node", Name: node(n / 30)}
	return &core.Binding{ObjectMeta: meta.ObjectMeta{Name: name(n)}, Target: target}
}

func event(n int) *core.Event {
	return &core.Event{
		ObjectMeta:     meta.ObjectMeta{Name: name(n) + ".18a4c2e9d4f6b035"},
		InvolvedObject: core.ObjectReference{APIVersion: "v1", Kind: "Pod", Namespace: *namespace, Name: name(n), UID: uid},
		Message:        fmt.Sprintf("Successfully assigned %s/%s to %s", *namespace, name(n), binding(n).Target.Name),
		Source:         core.EventSource{Component: "default-scheduler"},

		Type: "Normal", Reason: "Scheduled", Count: 1, FirstTimestamp: meta.Now(), LastTimestamp: meta.Now(),
	}
}

// status is the patch for a pod whose container runs, or has ended.
func status(n int, running bool) []byte {
	now, ip := meta.Now(), fmt.Sprintf("10.%d.%d.%d", n>>16, n>>8&255, n&255)
	phase, ready := core.PodRunning, core.ConditionTrue
	state := core.ContainerState{Running: &core.ContainerStateRunning{StartedAt: now}}
	if !running {
		phase, ready = core.PodSucceeded, core.ConditionFalse
		state = core.ContainerState{Terminated: &core.ContainerStateTerminated{Reason: "Completed", StartedAt: now, FinishedAt: now}}
	}
	conditions := []core.PodCondition{{Type: core.PodInitialized, Status: core.ConditionTrue, LastTransitionTime: now}}
	for _, kind := range []core.PodConditionType{core.PodReadyToStartContainers, core.ContainersReady, core.PodReady} {
		conditions = append(conditions, core.PodCondition{Type: kind, Status: ready, LastTransitionTime: now})
	}
	return must(json.Marshal(map[string]core.PodStatus{"status": {
		Phase: phase, Conditions: conditions, StartTime: &now,
		HostIP: "192.0.2.2", HostIPs: []core.HostIP{{IP: "192.0.2.2"}}, PodIP: ip, PodIPs: []core.PodIP{{IP: ip}},
		ContainerStatuses: []core.ContainerStatus{{
			Name: "app", Image: "app:v1", Ready: running, Started: &running, State: state,
			ImageID: fmt.Sprintf("sha256:%064x", 1), ContainerID: fmt.Sprintf("runtime://%064x", n),
		}},
	}}))
}

func lease(n int) *coordination.Lease {
	owner := meta.OwnerReference{APIVersion: "v1", Kind: "Node", Name: node(n), UID: uid}
	return &coordination.Lease{
		ObjectMeta: meta.ObjectMeta{Name: node(n), OwnerReferences: []meta.OwnerReference{owner}},
		Spec: coordination.LeaseSpec{
			HolderIdentity: new(node(n)), LeaseDurationSeconds: new(int32(40)), RenewTime: new(meta.NowMicro()),
		},
	}
}
