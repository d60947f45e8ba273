//! Positions on the Earth as scores of a sorted set, and the scores that a search has to visit.
//!
//! At each *level*, both axes are divided into 2^level parts. The bits of a cell's column and row
//! alternate in its number, so the cell contains one range of the cells of any higher level. A score is
//! the number of a cell of level 26.
//!
//! The constants, the rounding and the order of cells are Redis's, because clients see all of them.

use std::f64::consts::PI;
use std::ops::Range;

const SCORE_LEVEL: u32 = 26;

const LONGITUDE: Axis = Axis { limit: 180.0 };
/// The latitudes of the Web Mercator projection.
const LATITUDE: Axis = Axis {
    limit: 85.051_128_78,
};
/// The latitudes of a standard geohash.
const FULL_LATITUDE: Axis = Axis { limit: 90.0 };

const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
const HALF_EQUATOR_M: f64 = 20_037_726.37;

/// A cell and its neighbours, as steps to the east and north, in the order of an unsorted result.
const NEIGHBOURS: [(i32, i32); 9] = [
    (0, 0),
    (0, 1),
    (0, -1),
    (1, 0),
    (-1, 0),
    (1, 1),
    (-1, 1),
    (1, -1),
    (-1, -1),
];

/// A position in degrees.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Point {
    pub(crate) longitude: f64,
    pub(crate) latitude: f64,
}

/// The shape of a search around its centre.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    Circle { radius_m: f64 },
    Box { width_m: f64, height_m: f64 },
}

/// The degrees from `-limit` to `limit`.
#[derive(Clone, Copy)]
struct Axis {
    limit: f64,
}

/// The degrees that a search covers on one axis.
struct Extent {
    axis: Axis,
    centre: f64,
    reach: f64,
}

impl Point {
    /// Returns the centre of a score's cell.
    pub(crate) fn from_score(score: f64) -> Point {
        let number = score as i64 as u64;
        Point {
            longitude: LONGITUDE.middle(even_bits(number >> 1)),
            latitude: LATITUDE.middle(even_bits(number)),
        }
    }

    /// Returns whether the point has a score.
    pub(crate) fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDE.limit && self.latitude.abs() <= LATITUDE.limit
    }

    pub(crate) fn score(self) -> u64 {
        self.cell(LATITUDE)
    }

    /// Returns the standard geohash. A score has too few bits for the eleventh digit, which is 0.
    pub(crate) fn geohash(self) -> Vec<u8> {
        const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let number = self.cell(FULL_LATITUDE);
        let digit = |place: u32| DIGITS[(number >> (2 * SCORE_LEVEL - 5 * place)) as usize % 32];
        (1..=10).map(digit).chain(*b"0").collect()
    }

    /// Returns the distance on a sphere, by the haversine formula.
    pub(crate) fn distance_m(self, other: Point) -> f64 {
        let (from, to) = (self.latitude.to_radians(), other.latitude.to_radians());
        let east = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if east == 0.0 {
            return EARTH_RADIUS_M * (to - from).abs();
        }
        let north = ((to - from) / 2.0).sin();
        let haversine = north * north + from.cos() * to.cos() * east * east;
        // Rounding can exceed 1 between antipodes.
        2.0 * EARTH_RADIUS_M * haversine.sqrt().min(1.0).asin()
    }

    fn cell(self, latitude: Axis) -> u64 {
        interleave(
            LONGITUDE.part(self.longitude, SCORE_LEVEL),
            latitude.part(self.latitude, SCORE_LEVEL),
        )
    }
}

impl Shape {
    /// Returns a point's distance from the centre, if the shape contains the point.
    pub(crate) fn distance_within(self, centre: Point, point: Point) -> Option<f64> {
        let distance_m = centre.distance_m(point);
        let corner = Point {
            latitude: point.latitude,
            ..centre
        };
        let is_within = match self {
            Shape::Circle { radius_m } => distance_m <= radius_m,
            Shape::Box { width_m, height_m } => {
                corner.distance_m(centre) <= height_m / 2.0
                    && corner.distance_m(point) <= width_m / 2.0
            }
        };
        is_within.then_some(distance_m)
    }

    /// Returns the scores of up to nine different cells that cover the shape.
    pub(crate) fn cover(self, centre: Point) -> Vec<Range<u64>> {
        let (east_m, north_m, radius_m) = match self {
            Shape::Circle { radius_m } => (radius_m, radius_m, radius_m),
            Shape::Box { width_m, height_m } => {
                (width_m / 2.0, height_m / 2.0, width_m.hypot(height_m) / 2.0)
            }
        };
        let degrees = |metres: f64| metres / EARTH_RADIUS_M / (PI / 180.0);
        let rows = Extent {
            axis: LATITUDE,
            centre: centre.latitude,
            reach: degrees(north_m),
        };
        // The shape spans the most longitudes at the edge that is nearer to a pole.
        let edge = (centre.latitude.abs() + rows.reach).to_radians();
        let columns = Extent {
            axis: LONGITUDE,
            centre: centre.longitude,
            reach: degrees(east_m / edge.cos()),
        };
        let mut level = level_for(radius_m, centre.latitude);
        if level > 1 && (rows.exceeds_neighbours(level) || columns.exceeds_neighbours(level)) {
            level -= 1;
        }
        let (mut ranges, shift) = (Vec::new(), 2 * (SCORE_LEVEL - level));
        for (east, north) in NEIGHBOURS {
            if columns.reaches(level, east) && rows.reaches(level, north) {
                let number =
                    interleave(columns.neighbour(level, east), rows.neighbour(level, north));
                let scores = number << shift..(number + 1) << shift;
                if !ranges.contains(&scores) {
                    ranges.push(scores);
                }
            }
        }
        ranges
    }
}

impl Axis {
    /// Returns the part that contains a coordinate. The upper limit has a part of its own.
    fn part(self, degrees: f64, level: u32) -> u32 {
        ((degrees + self.limit) / (2.0 * self.limit) * f64::from(1 << level)) as u32
    }

    fn bounds(self, part: u32, level: u32) -> Range<f64> {
        let edge = |part: f64| part / f64::from(1 << level) * (2.0 * self.limit) - self.limit;
        edge(part.into())..edge(f64::from(part) + 1.0)
    }

    fn middle(self, part: u32) -> f64 {
        let Range { start, end } = self.bounds(part, SCORE_LEVEL);
        start.midpoint(end).clamp(-self.limit, self.limit)
    }
}

impl Extent {
    /// Returns the part at a step of -1, 0 or 1 from the centre's. The axis wraps around.
    fn neighbour(&self, level: u32, step: i32) -> u32 {
        match self.axis.part(self.centre, level) {
            part if step == 0 => part,
            part => part.wrapping_add_signed(step) % (1 << level),
        }
    }

    /// Returns whether the search may reach into a neighbour.
    fn reaches(&self, level: u32, step: i32) -> bool {
        let own = self.axis.bounds(self.neighbour(level, 0), level);
        match step {
            -1 if level > 1 => self.centre - self.reach <= own.start,
            1 if level > 1 => self.centre + self.reach >= own.end,
            _ => true,
        }
    }

    fn exceeds_neighbours(&self, level: u32) -> bool {
        let [below, above] =
            [-1, 1].map(|step| self.axis.bounds(self.neighbour(level, step), level));
        self.centre - self.reach < below.start || self.centre + self.reach > above.end
    }
}

/// Returns a level whose cells are usually larger than a radius. They are narrower near the poles.
fn level_for(radius_m: f64, latitude: f64) -> u32 {
    let doublings =
        (0..u32::BITS).take_while(|it| radius_m * f64::from(1_u32 << it) < HALF_EQUATOR_M);
    let margin = 1 + u32::from(latitude.abs() > 66.0) + u32::from(latitude.abs() > 80.0);
    (doublings.count() as u32)
        .saturating_sub(margin)
        .clamp(1, SCORE_LEVEL)
}

/// Returns a number with the row in its even bits, and the column in its odd ones.
fn interleave(column: u32, row: u32) -> u64 {
    let pair = |bit: u32| u64::from((column >> bit & 1) << 1 | (row >> bit & 1)) << (2 * bit);
    (0..u32::BITS).map(pair).sum()
}

fn even_bits(number: u64) -> u32 {
    (0..u32::BITS)
        .map(|bit| ((number >> (2 * bit)) as u32 & 1) << bit)
        .sum()
}
