//! Optimal transport between small distributions, by successive shortest paths (Ahuja, Magnanti and Orlin, "Network flows", 9.7).

/// Smaller masses and gains are rounding errors.
const NEGLIGIBLE: f64 = 1e-13;

/// Edges `2 k` and `2 k + 1` are each other's reverse.
struct Edge {
    from: usize,
    to: usize,
    capacity: f64,
    cost: f64,
}

/// The least cost of moving `p` to `q`, if a unit of mass from `i` to `j` costs `cost(i, j)`.
pub(super) fn least_cost(p: &[f64], q: &[f64], cost: impl Fn(usize, usize) -> f64) -> f64 {
    let n = p.len();
    let (source, sink) = (2 * n, 2 * n + 1);
    let mut edges = Vec::new();
    let mut connect = |from, to, capacity, cost: f64| {
        edges.extend([Edge { from, to, capacity, cost }, Edge { from: to, to: from, capacity: 0.0, cost: -cost }]);
    };
    for i in 0..n {
        connect(source, i, p[i], 0.0);
        connect(n + i, sink, q[i], 0.0);
        (0..n).for_each(|j| connect(i, n + j, f64::INFINITY, cost(i, j)));
    }
    let mut total = 0.0;
    while let Some(path) = cheapest_path(&edges, source, sink) {
        let mass = path.iter().map(|&edge| edges[edge].capacity).fold(f64::INFINITY, f64::min);
        for edge in path {
            total += mass * edges[edge].cost;
            edges[edge].capacity -= mass;
            edges[edge ^ 1].capacity += mass;
        }
    }
    total
}

/// Its edges, by Bellman and Ford. The sink is the last node.
fn cheapest_path(edges: &[Edge], source: usize, sink: usize) -> Option<Vec<usize>> {
    let (mut costs, mut reached_by) = (vec![f64::INFINITY; sink + 1], vec![None; sink + 1]);
    costs[source] = 0.0;
    for _ in 0..sink {
        for (number, edge) in edges.iter().enumerate().filter(|(_, edge)| edge.capacity > NEGLIGIBLE) {
            if costs[edge.from] + edge.cost < costs[edge.to] - NEGLIGIBLE {
                (costs[edge.to], reached_by[edge.to]) = (costs[edge.from] + edge.cost, Some(number));
            }
        }
    }
    Some(std::iter::successors(Some(reached_by[sink]?), |&edge| reached_by[edges[edge].from]).collect())
}
