# Settings of the cluster. Each key is a flag of `orchestrator up`: see `man orchestrator-up`.
# After a change, run `systemctl restart orchestrator`. Pods keep running.

# Further names and addresses by which kubectl may reach the API server.
#tls-san:
#  - cluster.example.org

# The kubeconfig that the cluster keeps its entry in, renewed certificates included. A file that
# exists keeps its owner and its other entries. The service's default is /etc/orchestrator/kubeconfig.
#kubeconfig: /home/me/.kube/config

# The addresses of pods and Services. Choose them before the first start.
#cluster-cidr: 10.244.0.0/16
#service-cidr: 10.96.0.0/12
