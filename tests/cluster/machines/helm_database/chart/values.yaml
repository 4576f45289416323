image: postgres:test
# Another value rolls the pod.
round: 0
