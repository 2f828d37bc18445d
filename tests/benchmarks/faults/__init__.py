"""What an application sees while one node is faulty.

- `injection`: the faults
- `loads`, `results`: the rates and latencies of Annulet's calls, and their targets
- `writer`, `stores`, `peers`: one writer's longest wait, also on Valkey Cluster and etcd
"""
