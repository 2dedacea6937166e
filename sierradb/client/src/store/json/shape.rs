//! Records everything that serde shows of a value, to find out whether JSON has changed it.
//!
//! Events need no `PartialEq`, and JSON writes `null` for `None`, `Some(None)` and `Some(f64::INFINITY)` alike. So a value
//! is compared with its decoded copy by their shapes.

use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet};

use serde::ser::{self, Serialize, Serializer};
use serde_json::Error;

/// Types that pass a pointer inside them straight to the serializer.
const WRAPPERS: [&str; 4] = ["Box", "RefCell", "Mutex", "RwLock"];
const POINTERS: [&str; 2] = ["Rc", "Arc"];
/// Parts of the names of types that can change behind a shared pointer.
const CELLS: [&str; 5] = ["::Cell<", "::RefCell<", "::Mutex<", "::RwLock<", "::Atomic"];

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Shape {
    None,
    Unit,
    Bool(bool),
    /// A whole number of any type, because JSON keeps its value.
    Integer(i128),
    Float(u64),
    Text(String),
    Some(Box<Shape>),
    List(Vec<Shape>),
    /// A key and its value.
    Entry(Box<(Shape, Shape)>),
    /// The fields of a struct, or one variant with its content.
    Named(Vec<(&'static str, Shape)>),
}

impl Shape {
    pub(super) fn of(value: &impl Serialize) -> Result<Self, Error> {
        Recorder::default().record(value)
    }

    /// Also returns the path of a mutable value that may be reachable twice, which JSON would split.
    pub(super) fn with_sharing(value: &impl Serialize) -> Result<(Self, Option<String>), Error> {
        let mut recorder = Recorder { sharing: Some(Sharing::default()), ..Recorder::default() };
        Ok((recorder.record(value)?, recorder.sharing.and_then(|it| it.found)))
    }

    /// Returns the path of the first difference. Order does not count, because a hash map or set has none.
    pub(super) fn difference(&self, other: &Self) -> Option<String> {
        if self == other || self.sorted() == other.sorted() {
            return None;
        }
        let inner = match (self, other) {
            (Self::Some(left), Self::Some(right)) => left.difference(right),
            (Self::Entry(left), Self::Entry(right)) => left.1.difference(&right.1),
            (Self::List(left), Self::List(right)) => {
                left.iter().zip(right).find_map(|(left, right)| left.difference(right))
            }
            (Self::Named(left), Self::Named(right)) => {
                let differs =
                    |(name, left): &(&str, Self)| match right.iter().find(|it| it.0 == *name) {
                        Some((_, right)) => left.difference(right).map(|it| format!(".{name}{it}")),
                        None => Some(format!(".{name}")),
                    };
                let is_added = |(name, _): &&(&str, Self)| left.iter().all(|it| it.0 != *name);
                let added = || right.iter().find(is_added).map(|it| format!(".{}", it.0));
                left.iter().find_map(differs).or_else(added)
            }
            _ => None,
        };
        Some(inner.unwrap_or_default())
    }

    /// Returns the path of the first infinite number or NaN.
    pub(super) fn non_finite(&self) -> Option<String> {
        match self {
            Self::Float(bits) => (!f64::from_bits(*bits).is_finite()).then(String::new),
            Self::Some(inner) => inner.non_finite(),
            Self::Entry(entry) => entry.1.non_finite(),
            Self::List(items) => items.iter().find_map(Self::non_finite),
            Self::Named(fields) => {
                fields.iter().find_map(|(name, it)| Some(format!(".{name}{}", it.non_finite()?)))
            }
            Self::None | Self::Unit | Self::Bool(_) | Self::Integer(_) | Self::Text(_) => None,
        }
    }

    fn sorted(&self) -> Self {
        match self {
            Self::Some(inner) => Self::Some(Box::new(inner.sorted())),
            Self::Entry(entry) => Self::Entry(Box::new((entry.0.sorted(), entry.1.sorted()))),
            Self::List(items) => {
                let mut items: Vec<_> = items.iter().map(Self::sorted).collect();
                items.sort();
                Self::List(items)
            }
            Self::Named(fields) => {
                Self::Named(fields.iter().map(|(name, it)| (*name, it.sorted())).collect())
            }
            other => other.clone(),
        }
    }
}

#[derive(Default)]
struct Recorder {
    /// The names of the fields and variants around the current value. The keys of maps are data, and are left out.
    path: Vec<&'static str>,
    sharing: Option<Sharing>,
}

/// Serde hides the target of a pointer, but shows the addresses of its fields and elements.
#[derive(Default)]
struct Sharing {
    /// The number of pointers around the current value.
    depth: usize,
    /// The addresses of the values inside those pointers.
    addresses: Vec<usize>,
    cell_count: usize,
    /// The addresses inside each mutable target so far. Two pointers to one target have the same shape.
    targets: BTreeMap<Shape, BTreeSet<usize>>,
    found: Option<String>,
}

impl Recorder {
    fn record<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<Shape, Error> {
        let name = type_name::<T>();
        let Some(sharing) = &mut self.sharing else { return value.serialize(self) };
        let (is_pointer, cell_count) = (is_pointer(name), sharing.cell_count);
        if sharing.depth > 0 {
            sharing.addresses.push(std::ptr::from_ref(value).addr());
        }
        let start = sharing.addresses.len();
        sharing.depth += usize::from(is_pointer);
        sharing.cell_count +=
            usize::from(sharing.depth > 0 && CELLS.iter().any(|it| name.contains(it)));
        let shape = value.serialize(&mut *self)?;
        if is_pointer && let Some(sharing) = &mut self.sharing {
            sharing.depth -= 1;
            // A target without fields shows no address, so two equal ones must count as one.
            let mut addresses = sharing.addresses.split_off(start);
            addresses.resize(addresses.len().max(1), 0);
            if sharing.cell_count > cell_count && sharing.found.is_none() {
                let seen = sharing.targets.entry(shape.clone()).or_default();
                if addresses.iter().any(|it| seen.contains(it)) {
                    sharing.found = Some(self.path.iter().map(|it| format!(".{it}")).collect());
                }
                seen.extend(addresses);
            }
        }
        Ok(shape)
    }

    fn record_named<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(&'static str, Shape), Error> {
        self.path.push(name);
        let shape = self.record(value)?;
        self.path.pop();
        Ok((name, shape))
    }

    fn begin(&mut self, variant: Option<&'static str>) -> Compound<'_> {
        self.path.extend(variant);
        Compound { recorder: self, variant, items: Vec::new(), fields: Vec::new() }
    }
}

fn is_pointer(type_name: &str) -> bool {
    let Some((outer, _)) = type_name.rsplit_once('<') else { return false };
    let mut names = outer.split('<').map(|path| path.rsplit(':').next().unwrap_or(path));
    names.find(|it| !WRAPPERS.contains(it)).is_some_and(|it| POINTERS.contains(&it))
}

macro_rules! integers {
    ($($method:ident($type:ty))*) => {$(
        fn $method(self, number: $type) -> Result<Shape, Error> {
            Ok(Shape::Integer(number.into()))
        }
    )*};
}

impl<'a> Serializer for &'a mut Recorder {
    type Ok = Shape;
    type Error = Error;
    type SerializeSeq = Compound<'a>;
    type SerializeTuple = Compound<'a>;
    type SerializeTupleStruct = Compound<'a>;
    type SerializeTupleVariant = Compound<'a>;
    type SerializeMap = Compound<'a>;
    type SerializeStruct = Compound<'a>;
    type SerializeStructVariant = Compound<'a>;

    integers! {
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
    }

    fn serialize_u128(self, number: u128) -> Result<Shape, Error> {
        Ok(number.try_into().map_or_else(|_| Shape::Text(number.to_string()), Shape::Integer))
    }

    fn serialize_f32(self, number: f32) -> Result<Shape, Error> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<Shape, Error> {
        let is_whole = number.fract() == 0.0 && number.to_bits() != (-0.0_f64).to_bits();
        let whole = is_whole.then(|| format!("{number:.0}").parse().ok()).flatten();
        let bits = if number.is_nan() { f64::NAN } else { number }.to_bits();
        Ok(whole.map_or(Shape::Float(bits), Shape::Integer))
    }

    fn serialize_bool(self, flag: bool) -> Result<Shape, Error> {
        Ok(Shape::Bool(flag))
    }

    fn serialize_char(self, character: char) -> Result<Shape, Error> {
        Ok(Shape::Text(character.into()))
    }

    fn serialize_str(self, text: &str) -> Result<Shape, Error> {
        Ok(Shape::Text(text.into()))
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result<Shape, Error> {
        Ok(Shape::List(bytes.iter().map(|it| Shape::Integer((*it).into())).collect()))
    }

    fn serialize_none(self) -> Result<Shape, Error> {
        Ok(Shape::None)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Shape, Error> {
        Ok(Shape::Some(Box::new(self.record(value)?)))
    }

    fn serialize_unit(self) -> Result<Shape, Error> {
        Ok(Shape::Unit)
    }

    fn serialize_unit_struct(self, _: &str) -> Result<Shape, Error> {
        Ok(Shape::Unit)
    }

    fn serialize_unit_variant(self, _: &str, _: u32, name: &'static str) -> Result<Shape, Error> {
        Ok(Shape::Named(vec![(name, Shape::Unit)]))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &str,
        value: &T,
    ) -> Result<Shape, Error> {
        self.record(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        name: &'static str,
        value: &T,
    ) -> Result<Shape, Error> {
        Ok(Shape::Named(vec![self.record_named(name, value)?]))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Compound<'a>, Error> {
        Ok(self.begin(None))
    }

    fn serialize_tuple(self, _: usize) -> Result<Compound<'a>, Error> {
        Ok(self.begin(None))
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Compound<'a>, Error> {
        Ok(self.begin(None))
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        _: u32,
        name: &'static str,
        _: usize,
    ) -> Result<Compound<'a>, Error> {
        Ok(self.begin(Some(name)))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Compound<'a>, Error> {
        Ok(self.begin(None))
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Compound<'a>, Error> {
        Ok(self.begin(None))
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        _: u32,
        name: &'static str,
        _: usize,
    ) -> Result<Compound<'a>, Error> {
        Ok(self.begin(Some(name)))
    }
}

/// A value with either items or fields. The items of a map are its entries.
struct Compound<'a> {
    recorder: &'a mut Recorder,
    variant: Option<&'static str>,
    items: Vec<Shape>,
    fields: Vec<(&'static str, Shape)>,
}

impl Compound<'_> {
    fn finish(self) -> Shape {
        let shape = if self.fields.is_empty() {
            Shape::List(self.items)
        } else {
            Shape::Named(self.fields)
        };
        let Some(variant) = self.variant else { return shape };
        self.recorder.path.pop();
        Shape::Named(vec![(variant, shape)])
    }
}

macro_rules! compounds {
    ($list:ident from $record:ident $arguments:tt: $($trait:ident::$method:ident),*) => {$(
        compounds!(@one $list $record $arguments $trait $method);
    )*};
    (@one $list:ident $record:ident ($($name:ident)?) $trait:ident $method:ident) => {
        impl ser::$trait for Compound<'_> {
            type Ok = Shape;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(
                &mut self,
                $($name: &'static str,)?
                value: &T,
            ) -> Result<(), Error> {
                self.$list.push(self.recorder.$record($($name,)? value)?);
                Ok(())
            }

            fn end(self) -> Result<Shape, Error> {
                Ok(self.finish())
            }
        }
    };
}

compounds!(items from record(): SerializeSeq::serialize_element, SerializeTuple::serialize_element);
compounds!(items from record(): SerializeTupleStruct::serialize_field, SerializeTupleVariant::serialize_field);
compounds!(fields from record_named(name): SerializeStruct::serialize_field, SerializeStructVariant::serialize_field);

impl ser::SerializeMap for Compound<'_> {
    type Ok = Shape;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.items.push(self.recorder.record(key)?);
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let key = self.items.pop().unwrap_or(Shape::None);
        self.items.push(Shape::Entry(Box::new((key, self.recorder.record(value)?))));
        Ok(())
    }

    fn end(self) -> Result<Shape, Error> {
        Ok(self.finish())
    }
}
